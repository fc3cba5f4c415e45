"""Holders of revoked keys and of join tokens."""

import asyncio
import contextlib
import json
import os

from cryptography import x509
from cryptography.hazmat.primitives.asymmetric import ed25519
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature, encode_dss_signature
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import NameOID

import pki
import protocol
from cluster import Agent
from lab import BULK, PEER, RPC, row
from quic import Client, configuration
from rows_trust import expect_alert

JOIN = "quorate-join/1"
REVOKED = 0x11
ALERT_WRONG_ROLE, ALERT_REVOKED, ALERT_UNKNOWN_CA = 43, 44, 48
ALERT_DENIED, ALERT_BAD_SIGNATURE, ALERT_NO_PROTOCOL = 49, 51, 120
P256_ORDER = 0xFFFFFFFF00000000FFFFFFFFFFFFFFFFBCE6FAADA7179E84F3B9CAC2FC632551


def mirrored(issued):
    """Returns the certificate with the signature (r, n - s), which is valid too."""
    der, signature = issued.certificate.public_bytes(Encoding.DER), issued.certificate.signature
    r, s = decode_dss_signature(signature)
    other = encode_dss_signature(r, P256_ORDER - s)
    body = der[4 : -len(signature) - 3] + bytes([3, len(other) + 1, 0]) + other
    return pki.Issued(x509.load_der_x509_certificate(b"\x30\x82" + len(body).to_bytes(2, "big") + body), issued.key)


def self_signed(key, names=()):
    name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "joiner")])
    builder = x509.CertificateBuilder().subject_name(name).issuer_name(name).public_key(key.public_key())
    builder = builder.serial_number(1).not_valid_before(pki.NOW - pki.DAY).not_valid_after(pki.NOW + pki.DAY)
    if names:
        builder = builder.add_extension(x509.SubjectAlternativeName(names), critical=False)
    return pki.Issued(builder.sign(key, None), key)


@row("30", "a revoked key")
async def revoked_key(lab):
    cluster, issued = lab.cluster, lab.authority.client("append", "leaked")
    connections = [await lab.dial(RPC, one) for one in (issued, mirrored(issued))]
    for client in connections:
        await protocol.greet_as_client(client)
    path, _ = issued.save(os.path.join(cluster.home, "leaked"))
    target = ("--addr", f"{lab.victim.host}:{lab.victim.port}", "--certs", f"{cluster.pki}/ops")
    code, _, err = await cluster.run_aside(*target, "revoke", "--cert", path, "--yes")
    lab.say("revoke --cert", f"exit {code} {err.decode().strip()}", code == 0)
    for what, client in zip(("its open connection", "one with the mirrored signature"), connections):
        closed = await client.until_closed()
        lab.say(what, f"{closed}", closed is not None and closed.application and closed.code == REVOKED)
        client.vanish()
    await expect_alert(lab, "the revoked certificate", RPC, issued, ALERT_REVOKED)
    await expect_alert(lab, "its mirrored signature", RPC, mirrored(issued), ALERT_REVOKED)
    nameless = self_signed(ed25519.Ed25519PrivateKey.generate())
    await expect_alert(lab, "an outside authority", JOIN, nameless, ALERT_NO_PROTOCOL)


@contextlib.asynccontextmanager
async def own_cluster(cluster):
    """Runs one more agent, with `--init`. Yields its address, its cluster's zone, and the key of a token for agents."""
    command = [cluster.quorate, "agent", "--init", "--name", "own", "--data", f"{cluster.home}/own"]
    process = cluster.fleet.run("own", [*command, "--bind", "127.0.0.1:0"], env=cluster.env)
    try:
        async with asyncio.timeout(60):
            code = None
            while code != 0:
                await asyncio.sleep(0.1)
                code, out, _ = await cluster.run_aside("--agent", "own", "--format", "json", "token", "create", "agent")
        with open(f"{cluster.home}/own/identity/ca.pem", "rb") as pem:
            zone = pki.Authority(x509.load_pem_x509_certificate(pem.read()), None).zone()
        seed = bytes.fromhex(json.loads(out)["token"].removeprefix("qj1_")[:64])
        yield Agent(cluster.fleet, "own").addr, zone, ed25519.Ed25519PrivateKey.from_private_bytes(seed)
    finally:
        process.terminate()
        await asyncio.to_thread(process.wait)


@row("31", "a join token's key")
async def token_key(lab):
    async with own_cluster(lab.cluster) as (addr, zone, key):

        async def attempt(alpn, issued, request):
            client = await Client.dial(addr, configuration(alpn, "join.quorate.internal", **issued.credentials()))
            if client.connected:
                client.open().send(request, end=True)
            closed = await client.until_closed()
            client.vanish()
            return closed, client.application_bytes

        async def expect(what, alpn, issued, alert):
            closed, got = await attempt(alpn, issued, protocol.rpc_hello())
            ok = closed is not None and closed.alert == alert and got == 0
            lab.say(f"{alpn}: {what}", f"{closed}, {got} application bytes", ok)

        nameless, other = self_signed(key), ed25519.Ed25519PrivateKey.generate()
        uri = x509.UniformResourceIdentifier(f"spiffe://{zone}/agent/x")
        named = self_signed(key, [uri, x509.DNSName(f"agent.{zone}")])
        closed, got = await attempt(JOIN, nameless, protocol.framed(b"\xc1"))
        ok = closed is not None and closed.application
        lab.say(f"{JOIN}: nameless, with a malformed request", f"TLS accepts it; {closed}, {got} application bytes", ok)
        closed, _ = await attempt(JOIN, nameless, protocol.framed(bytes(4097)))
        ok = closed is not None and closed.code == protocol.FRAME_TOO_LARGE
        lab.say(f"{JOIN}: a request of 4,097 bytes", f"{closed}", ok)
        await expect("with an agent's names", JOIN, named, ALERT_WRONG_ROLE)
        chained = pki.Issued(nameless.certificate, key, [named.certificate])
        keyless = pki.Issued(nameless.certificate, other)
        await expect("with an intermediate", JOIN, chained, ALERT_WRONG_ROLE)
        await expect("another key", JOIN, self_signed(other), ALERT_DENIED)
        await expect("its certificate without its key", JOIN, keyless, ALERT_BAD_SIGNATURE)
        for alpn in (PEER, BULK, RPC, [JOIN, RPC], [PEER, JOIN]):
            await expect("nameless", alpn, nameless, ALERT_UNKNOWN_CA)
            await expect("with an agent's names", alpn, named, ALERT_UNKNOWN_CA)

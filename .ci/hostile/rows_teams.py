"""Members of a team, and certificates that pretend to name one."""

from cryptography.x509.oid import ExtendedKeyUsageOID

import pki
import protocol
from lab import BULK, PEER, RPC, Lab, row
from rows_trust import refused

FOREIGN = b"secret-of-blue"


def issue(lab: Lab, *paths: str) -> pki.Issued:
    uris = [f"spiffe://{lab.authority.zone()}/{path}" for path in paths]
    return lab.authority.issue(uris, usages=(ExtendedKeyUsageOID.CLIENT_AUTH,))


async def responses(lab: Lab, issued: pki.Issued, request: bytes) -> list[protocol.Answered]:
    """Sends one request, and returns the frames up to its last."""
    client = await lab.dial(RPC, issued)
    await protocol.greet_as_client(client)
    stream = client.open()
    stream.send(protocol.framed(request))
    frames: list[protocol.Answered] = []
    while not frames or frames[-1].kind not in (protocol.APPENDED, protocol.ANSWER, protocol.FAILED, protocol.END):
        frames.append(protocol.Answered(await protocol.read_frame(stream)))
    client.close()
    return frames


@row("32", "a member of a team")
async def team_member(lab: Lab) -> None:
    member = issue(lab, "team/red/append/app")
    own, foreign = protocol.record(b"value-of-red", b"red/a"), protocol.record(FOREIGN, b"blue/a")
    for what, issued, batch in (
        ("a client without a team appends to two teams", lab.authority.client("append"), protocol.batch(foreign, own)),
        ("the member appends to its own stream", member, protocol.batch(own)),
    ):
        (frame,) = await responses(lab, issued, protocol.append(1, batch))
        lab.say(what, f"frame {frame.kind}", frame.kind == protocol.APPENDED)
    for name in (None, "red/a"):
        sent = b"".join(frame.body for frame in await responses(lab, member, protocol.records(1, name)))
        counts = sent.count(b"value-of-red"), sent.count(FOREIGN) + sent.count(b"blue/a")
        lab.say(f"it reads {name or 'all streams'}", f"{counts[0]} own records, {counts[1]} foreign", counts == (2, 0))
    for what, request in (
        ("a foreign record after its own", protocol.append(1, protocol.batch(own, foreign))),
        ("an append in another's name", protocol.append(1, protocol.batch(foreign), hops=1, on_behalf_of=b"blue/app")),
        ("a foreign stream", protocol.records(1, "blue/a")),
        ("whole entries of its own stream", protocol.tail(1, "First", stream="red/a")),
        ("the saved state", protocol.ask(1, "SavedState")),
        ("ASK Leave", protocol.ask(1, {"Leave": [1000]})),
    ):
        first = (await responses(lab, member, request))[0]
        code = first.failure[0] if first.kind == protocol.FAILED else "served"
        lab.say(what, code, code == "NotAuthorised")
    for alpn in (PEER, BULK):
        closed, got = await refused(lab, alpn, member)
        ok = closed is not None and closed.application and closed.code == protocol.ROLE_FORBIDDEN and got == 0
        lab.say(f"{alpn}: certificate of a member", f"{closed}, {got} application bytes", ok)
    for paths in (
        ["team/red/admin/app"],
        ["team/red/agent/app"],
        ["team/quorate/append/app"],
        ["team//append/app"],
        ["team/red/append/app/more"],
        ["team/red%2Fblue/append/app"],
        ["team/../client/admin/app"],
        ["client/append/red/app"],
        ["team/red/append/app", "client/admin/app"],
    ):
        closed, got = await refused(lab, RPC, issue(lab, *paths))
        ok = closed is not None and closed.alert is not None and got == 0
        lab.say(f"{RPC}: {' and '.join(paths)}", f"{closed}, {got} application bytes", ok)

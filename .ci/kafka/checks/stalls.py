"""1,000 stalled connections cause no election, and another client is served meanwhile."""

import resource
import socket
import ssl
import struct
import time
from contextlib import ExitStack

from .clients import Load, expect_equal, start
from .cluster import STREAM, TOPIC, Cluster, three_agents

CONNECTIONS = 1000
# Longer than the agent waits for authentication, so that its closing of connections is covered too.
SECONDS = 15
PRODUCE, FETCH, SASL_HANDSHAKE, SASL_AUTHENTICATE = 0, 1, 17, 36
TCP_ESTABLISHED = 1


def request(key: int, version: int, body: bytes) -> bytes:
    return struct.pack(">ihhih", 10 + len(body), key, version, 0, 0) + body


def string(text: str) -> bytes:
    return struct.pack(">h", len(text)) + text.encode()


def authenticate(connection: ssl.SSLSocket, token: str) -> None:
    plain = f"\0token\0{token}".encode()
    for frame in (
        request(SASL_HANDSHAKE, 1, string("PLAIN")),
        request(SASL_AUTHENTICATE, 0, struct.pack(">i", len(plain)) + plain),
    ):
        connection.sendall(frame)
        with connection.makefile("rb") as reader:
            response = reader.read(int.from_bytes(reader.read(4)))
        if response[4:6] != b"\0\0":
            raise SystemExit(f"the authentication failed: {response!r}")


def stall(cluster: Cluster, token: str, stack: ExitStack) -> list[socket.socket]:
    """Opens the connections. Those without a token come last, because the agent closes them after 10 s."""
    tls, ports = ssl.create_default_context(cafile=cluster.ca), list(cluster.ports.values())
    partition = struct.pack(">iiqi", 1, 0, 0, 1 << 20)
    fetch = request(FETCH, 4, struct.pack(">iiiibi", -1, 500, 1, 1 << 20, 0, 1) + string("large") + partition)
    # The count, whether TLS and SASL are completed, and the last bytes that are sent.
    kinds = [
        (400, True, True, request(PRODUCE, 3, bytes(1 << 20))[:100]),
        (100, True, True, 8 * fetch),
        (200, True, False, request(SASL_HANDSHAKE, 1, string("PLAIN"))[:-1]),
        (150, False, False, b"\x16\x03\x01\x02\x00\x01"),
        (150, False, False, b""),
    ]
    connections = []
    for count, has_tls, has_token, last in kinds:
        for number in range(count):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", ports[number % len(ports)]), 30))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if has_tls:
                connection = secure = stack.enter_context(tls.wrap_socket(connection, server_hostname="127.0.0.1"))
                if has_token:
                    authenticate(secure, token)
            connection.sendall(last)
            connections.append(connection)
    return connections


def count_open(connections: list[socket.socket]) -> int:
    return sum(it.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, 1)[0] == TCP_ESTABLISHED for it in connections)


def terms(cluster: Cluster) -> list[int]:
    """Returns the terms of the main log and of every shard, as those of new records."""
    found = []
    for shard in ["0", *(str(it["shard"]) for it in cluster.shards())]:
        cluster.ask("append", "probe", "--shard", shard)
        found.append(cluster.tail("--shard", shard, "--offset", "-1")[0]["term"])
    return found


def check() -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with three_agents() as cluster, ExitStack() as stack:
        cluster.create_topic()
        for _ in range(10):
            cluster.ask("append", "x" * 100_000, "--stream", "large")
        before = terms(cluster)
        connections = stall(cluster, cluster.create_token("stalled", "read"), stack)
        if (count := count_open(connections)) != CONNECTIONS:
            raise SystemExit(f"only {count} connections were open at the same time")

        load = Load({"load": start(cluster, "confluent", "produce", [STREAM])})
        consumer = start(cluster, "kcat", "consume", [STREAM], "group.id=served")
        with load.running(per_second=200):
            time.sleep(SECONDS)
            served = len(consumer.lines())
        if not served:
            raise SystemExit(f"the other client read nothing for {SECONDS} s")
        consumer.wait_for_lines(load.sent)
        expect_equal(f"the terms of the main log and of {TOPIC}", terms(cluster), before)
        print(f"{CONNECTIONS} stalled connections caused no election; {count_open(connections)} were open at the end")
        print(f"another client wrote and read {served} records within {SECONDS} s meanwhile")

"""Sends one request to a Kafka port: kafka_admin.py HOST:PORT TOKEN_FILE REQUEST ARGS..."""

import socket
import struct
import sys
from pathlib import Path

broker, token_file, request, name, *args = sys.argv[1:]
host, port = broker.split(":")
stream = socket.create_connection((host, int(port))).makefile("rwb")


def prefixed(length_format: str, data: bytes) -> bytes:
    return struct.pack(length_format, len(data)) + data


def call(key: int, version: int, body: bytes) -> bytes:
    stream.write(prefixed("!i", struct.pack("!hhih", key, version, 0, 0) + body))
    stream.flush()
    return stream.read(int.from_bytes(stream.read(4), "big"))


# SaslHandshake and SaslAuthenticate.
call(17, 1, prefixed("!h", b"PLAIN"))
call(36, 0, prefixed("!i", b"\0token\0" + Path(token_file).read_bytes().strip()))
one = struct.pack("!i", 1)
topic = one + prefixed("!h", name.encode())
match [request, *args]:
    case ["create", partitions, *settings]:
        configs = b"".join(prefixed("!h", part.encode()) for setting in settings for part in setting.split("=", 1))
        layout = struct.pack("!ihii", int(partitions), 3, 0, len(settings))
        response = call(19, 2, topic + layout + configs + struct.pack("!i?", 60_000, False))
    case ["delete"]:
        response = call(20, 1, topic + struct.pack("!i", 60_000))
    case ["commit", group, offset, metadata]:
        outsider = prefixed("!h", group.encode()) + struct.pack("!ihq", -1, 0, -1)
        topic += one + struct.pack("!i", 0)
        response = call(8, 2, outsider + topic + struct.pack("!q", int(offset)) + prefixed("!h", metadata.encode()))
    case _:
        sys.exit("usage: create TOPIC PARTITIONS [KEY=VALUE...], delete TOPIC, or commit TOPIC GROUP OFFSET METADATA")
if topic + b"\0\0" not in response:
    sys.exit(f"{request} {name} has failed: {response!r}")

# The data directories and the backup of commit e4e76a3a. `../make-directories` runs this, and defines the functions. Needs kcat
# and Python.

# shellcheck source=/dev/null
. "$here/directories/kafka.sh"

# create_kafka_topic NAME PARTITIONS: kcat cannot create topics.
create_kafka_topic() {
    python3 - "$broker" "$work/kafka-admin" "$@" <<'PYTHON'
import socket
import struct
import sys
from pathlib import Path

broker, token_file, name, partitions = sys.argv[1:]
host, port = broker.split(":")
stream = socket.create_connection((host, int(port))).makefile("rwb")


def prefixed(length_format: str, data: bytes) -> bytes:
    return struct.pack(length_format, len(data)) + data


def call(key: int, version: int, body: bytes) -> bytes:
    stream.write(prefixed("!i", struct.pack("!hhih", key, version, 0, 0) + body))
    stream.flush()
    return stream.read(int.from_bytes(stream.read(4), "big"))


# SaslHandshake, SaslAuthenticate and CreateTopics.
call(17, 1, prefixed("!h", b"PLAIN"))
call(36, 0, prefixed("!i", b"\0token\0" + Path(token_file).read_bytes().strip()))
topic = prefixed("!h", name.encode())
response = call(19, 2, struct.pack("!i", 1) + topic + struct.pack("!ihiii?", int(partitions), 3, 0, 0, 60_000, False))
if topic + b"\0\0" not in response:
    sys.exit(f"{name} was not created: {response!r}")
PYTHON
}

build_machines sum nested
start_agents --kafka 0
# The later steps pin their records, so the trim comes first.
on append deleted --stream trimmed >/dev/null
again on log trim --before end --yes
fill
# The log remembers the offsets of each producer's last five batches.
fill_level_10 -X batch.num.messages=1

on ca names --add quorate.example.com >/dev/null 2>&1
on append poison --stream jobs >/dev/null
on consume runner -o start --stream jobs --exec false --dead-letter failed --until-end >/dev/null 2>&1

on token create api kafka-admin --role admin --ttl $lifetime 2>/dev/null >"$work/kafka-admin"
create_kafka_topic empty 1
create_kafka_topic shop.public.Orders 2
fill_partition shop.public.Orders 1 -X batch.num.messages=1
stop_and_pack fenced 'ca names'

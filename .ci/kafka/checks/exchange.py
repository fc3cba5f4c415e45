"""Every library writes with every codec, all libraries and `quorate tail` read, and a restarted group repeats none."""

import re

from .clients import CODECS, Process, by_partition, expect_equal, start
from .cluster import SHARDS, STREAM, TOPIC, Cluster, Record, three_agents

RECORDS = 100
# librdkafka sends a batch uncompressed unless compression makes it smaller.
PADDING = "x" * 200


def write(cluster: Cluster, library: str, codecs: list[str], label: str) -> tuple[list[str], list[Record]]:
    """Writes to the stream and the topic with each codec. Returns the lines, and the records that were acknowledged."""
    is_librdkafka = library in ("kcat", "confluent")
    written: list[str] = []
    producers: list[tuple[str, Process]] = []
    for codec in codecs:
        lines = [f"key-{number} {library}:{codec}:{label}:{number:03}:{PADDING}" for number in range(RECORDS)]
        written += lines
        for topics in [[STREAM], [TOPIC]] if library == "kcat" else [[STREAM, TOPIC]]:
            debug = ["debug=msg"] if is_librdkafka else []
            producer = start(cluster, library, "produce", topics, f"compression.type={codec}", *debug)
            producer.send(lines)
            producer.close_input()
            producers.append((codec, producer))
    for codec, producer in producers:
        producer.finish()
        # librdkafka silently stops compressing if the broker does not advertise the versions that it looks for.
        if is_librdkafka and codec != "none" and not re.search(rf"Produce MessageSet .*, {codec}\)", producer.log()):
            raise SystemExit(f"{library} did not compress with {codec}:\n{producer.log()[-2000:]}")
    return written, [record for _, producer in producers for record in producer.records()]


def read(cluster: Cluster, libraries: list[str], expected: list[Record]) -> None:
    """Starts a group for each library, which must read exactly these records."""
    if len({(it.topic, it.partition) for it in expected}) != SHARDS + 1:
        raise SystemExit("a partition has no new record, so a repetition in it could go unnoticed")
    consumers = [start(cluster, it, "consume", [STREAM, TOPIC], f"group.id={it}") for it in libraries]
    for consumer in consumers:
        consumer.wait_for_lines(len(expected))
        consumer.process.terminate()
    for consumer in consumers:
        consumer.finish()
        expect_equal(consumer.name, by_partition(consumer.records()), by_partition(expected))


def check(libraries: list[str]) -> None:
    with three_agents() as cluster:
        cluster.create_topic()
        earlier: set[Record] = set()
        for label in ("first", "restarted"):
            # A record of another stream leaves a gap in the offsets.
            cluster.ask("append", "gap", "--stream", "other")
            results = [write(cluster, it, ["none"] if earlier else CODECS[it], label) for it in libraries]
            new = [it for it in cluster.stored() if it not in earlier]
            written = sorted(line for lines, _ in results for line in lines)
            for topic in (STREAM, TOPIC):
                expect_equal(topic, sorted(f"{it.key} {it.value}" for it in new if it.topic == topic), written)
            if missing := {record for _, acknowledged in results for record in acknowledged} - set(new):
                raise SystemExit(f"{missing.pop()} was acknowledged, and is not at that offset")
            read(cluster, libraries, new)
            print(f"{label}: `quorate tail` and {', '.join(libraries)} read the same {len(new)} records")
            earlier.update(new)

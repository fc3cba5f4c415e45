"""Compares what a compressing producer sends, which is what Kafka would store, with the size of Quorate's log."""

import json
import random
import uuid
from collections.abc import Iterator

from confluent_kafka import Producer

from local_agents import wait_for

from .cluster import TOPIC, Cluster, three_agents

RECORDS = 100_000
CODECS = ["none", "lz4", "zstd"]


def orders() -> Iterator[bytes]:
    """Yields the same JSON events on each call. Only their ids and numbers are random."""
    rng = random.Random(0)
    for number in range(RECORDS):
        order = {
            "id": str(uuid.UUID(int=rng.getrandbits(128))),
            "time": 1_800_000_000_000 + 10 * number,
            "type": rng.choice(["order.created", "order.paid", "order.shipped"]),
            "customer": {"id": rng.randrange(100_000), "country": rng.choice(["DE", "FR", "JP", "US"])},
            "items": [{"sku": f"sku-{rng.randrange(5_000)}", "quantity": rng.randint(1, 5)} for _ in range(2)],
            "total": {"cents": rng.randrange(50_000), "currency": "EUR"},
        }
        yield json.dumps(order).encode()


def produce(cluster: Cluster, codec: str) -> int:
    """Produces all orders, and returns the number of bytes that the producer has sent."""
    reports: list[dict[str, int]] = []
    settings = {"compression.type": codec, "statistics.interval.ms": 100}
    producer = Producer({**cluster.librdkafka(), **settings, "stats_cb": lambda it: reports.append(json.loads(it))})
    for order in orders():
        producer.produce(TOPIC, order)
    if producer.flush(120):
        raise SystemExit(f"the records with compression {codec} were not acknowledged")

    def final_size() -> int | None:
        producer.poll(0)
        return reports[-1]["tx_bytes"] if reports and reports[-1]["txmsgs"] >= RECORDS else None

    return wait_for("the producer reports its statistics", final_size)


def check() -> None:
    print(f"figure kafka: a value has {sum(map(len, orders())) / RECORDS:.0f} bytes")
    for codec in CODECS:
        with three_agents() as cluster:
            cluster.ask("topic", "create", TOPIC, "--shards", "1")
            sent = produce(cluster, codec)
            shard = cluster.shards()[0]
            cluster.fleet.kill(shard["leader"])
            entries = cluster.entries_on_disk(shard["leader"], "--shard", str(shard["shard"]))
        if sum(it["records"] for it in entries) != RECORDS:
            raise SystemExit(f"with compression {codec}, the log does not have each record once")
        stored = sum(it["bytes"] for it in entries)
        print(
            f"figure kafka: with compression {codec}, a record takes {sent / RECORDS:.0f} bytes as sent"
            f" and {stored / RECORDS:.0f} as stored, {stored / sent:.1f} times as many"
        )

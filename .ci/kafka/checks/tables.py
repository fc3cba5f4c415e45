"""Faust and Quix Streams restore a table from its compacted changelog, which they create themselves.

A driver reads `{"key": KEY, "amount": AMOUNT}` from the topic `changes`, in the group `totals`. It adds the amount to
the key's sum, or deletes the key if the amount is null. It then prints `KEY SUM`, or `KEY None`.
"""

import json
import os
import shutil
import sys
from collections.abc import Mapping
from contextlib import closing
from pathlib import Path

from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition

from local_agents import wait_for

from .clients import DRIVERS, Process, expect_equal
from .cluster import Cluster, three_agents
from .compaction import compact, crash

PARTITIONS = 3
KEYS = [f"key-{it}" for it in range(60)]


class Table:
    """A driver, and the sums that it must have."""

    def __init__(self, cluster: Cluster, library: str) -> None:
        self.cluster, self.library = cluster, library
        self.token = cluster.create_token("application", "admin")
        self.directory = Path(cluster.fleet.home, "application")
        self.sums: dict[str, int] = {}
        self.sent = 0
        self.start()

    def start(self) -> None:
        self.directory.mkdir()
        environment = self.cluster.environment(self.token)
        environment |= {"PYTHONPATH": os.environ[f"{self.library.upper()}_PATH"], "PARTITIONS": str(PARTITIONS)}
        command = ["env", "-C", str(self.directory), sys.executable, f"{DRIVERS}/table_{self.library}.py"]
        self.driver = Process(self.cluster.fleet, self.library, command, environment)
        self.expected: list[str] = []
        if self.library == "faust":
            # Faust resumes its input before it seeks to the committed offsets, so it may process a backlog twice.
            wait_for("Faust recovers", lambda: self.driver.lines() or "Worker ready" in self.driver.log(), 120)

    def change(self, amounts: Mapping[str, int | None]) -> None:
        """Sends changes, and checks all output since the start, so that a replay of the input fails too."""
        producer = Producer({**self.cluster.librdkafka(), "enable.idempotence": True})
        for key, amount in amounts.items():
            producer.produce("changes", json.dumps({"key": key, "amount": amount}), key)
            if amount is None:
                del self.sums[key]
            else:
                self.sums[key] = self.sums.get(key, 0) + amount
            self.expected.append(f"{key} {self.sums.get(key)}")
        if left := producer.flush(60):
            raise SystemExit(f"{left} records were not acknowledged")
        self.sent += len(amounts)
        self.wait_for_commit()
        expect_equal("the sums", sorted(self.driver.lines()), sorted(self.expected))

    def wait_for_commit(self) -> None:
        """Waits until all input is committed. Both libraries write their changelog before they commit."""
        partitions = [TopicPartition("changes", it) for it in range(PARTITIONS)]
        with closing(Consumer({**self.cluster.librdkafka(), "group.id": "totals"})) as consumer:

            def is_committed() -> bool:
                self.driver.lines()
                try:
                    return sum(it.offset for it in consumer.committed(partitions, 60)) == self.sent
                except KafkaException:  # The coordinator changes after a crash.
                    return False

            wait_for(f"{self.library} commits {self.sent} records", is_committed, 120)


def check(library: str, changelog: str) -> None:
    with three_agents("own") as cluster:
        cluster.ask("topic", "create", "changes", "--shards", str(PARTITIONS))
        table = Table(cluster, library)
        for keys in (KEYS, KEYS[::2], KEYS[::3]):
            table.change({key: amount for amount, key in enumerate(keys, 1)})
        table.change(dict.fromkeys(KEYS[::5]))
        compact(cluster, changelog)
        # These tombstones delete compacted records.
        table.change(dict.fromkeys(KEYS[1::10]))
        live = len(table.sums)

        crash(cluster, table.driver)
        if not any(table.directory.rglob("MANIFEST-*")):
            raise SystemExit(f"{library} has no RocksDB files in {table.directory}")
        shutil.rmtree(table.directory)
        table.start()
        # All sums were positive, so only a deleted key results in 1.
        table.change(dict.fromkeys(KEYS, 1))
        print(f"without its files, {library} restored {live} sums, and none of {len(KEYS) - live} deleted ones")

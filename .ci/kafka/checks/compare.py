"""Compares how fast librdkafka produces and consumes with two programs, and what that costs their agents."""

import collections
import os
import statistics
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Producer

from local_agents import Fleet

from .clients import kcat
from .cluster import Cluster
from .speed import LONG_QUEUE, VALUE, timed

ROUNDS, RECORDS, REQUESTS = 5, 400_000, 400


def processor_seconds(cluster: Cluster) -> float:
    stats = [Path(f"/proc/{cluster.fleet.started[it].pid}/stat").read_text() for it in cluster.ports]
    user_and_system = [ticks for it in stats for ticks in it.rpartition(")")[2].split()[11:13]]
    return sum(map(int, user_and_system)) / os.sysconf("SC_CLK_TCK")


def measure(cluster: Cluster, number: int) -> dict[str, tuple[float, float]]:
    """Returns, for each operation, the records per second and the agents' microseconds per record."""
    lines, output = Path(cluster.fleet.home, "lines"), Path(cluster.fleet.home, "output")
    lines.write_bytes((VALUE + b"\n") * RECORDS)
    producer = Producer({**cluster.librdkafka(), "enable.idempotence": True, "linger.ms": 0})

    def produce_singly(records: int) -> None:
        for _ in range(records):
            producer.produce("single", VALUE)
            if producer.flush(30):
                raise SystemExit("a record was not acknowledged")

    def run(records: int, work: Callable[[], object]) -> tuple[float, float]:
        began, used = time.monotonic(), processor_seconds(cluster)
        work()
        return records / (time.monotonic() - began), 1e6 * (processor_seconds(cluster) - used) / records

    def run_kcat(*args: str) -> tuple[float, float]:
        return run(RECORDS, lambda: timed(kcat(cluster, *args), lines, output))

    figures = {
        "produce": run_kcat("-P", "-t", f"plain-{number}"),
        "produce idempotently": run_kcat("-P", "-Xenable.idempotence=true", "-t", f"idempotent-{number}"),
        "consume": run_kcat("-C", "-q", *LONG_QUEUE, "-c", str(RECORDS), "-t", f"plain-{number}"),
    }
    # Single records show the cost of a request. The first one also opens the producer.
    produce_singly(1)
    figures["produce idempotently, one at a time,"] = run(REQUESTS, lambda: produce_singly(REQUESTS))
    if output.read_bytes() != lines.read_bytes():
        raise SystemExit("kcat did not read what it wrote")
    return figures


def check(old: str, new: str) -> None:
    """Prints the medians of alternating rounds. It sets no limit, because equal programs differ too."""
    rounds: dict[str, list[list[tuple[float, float]]]] = collections.defaultdict(lambda: [[], []])
    with Fleet() as old_fleet, Fleet() as new_fleet:
        old_fleet.program, new_fleet.program = old, new
        clusters = [Cluster(old_fleet), Cluster(new_fleet)]
        for number in range(ROUNDS):
            for side in (0, 1) if number % 2 else (1, 0):
                for what, figures in measure(clusters[side], number).items():
                    rounds[what][side].append(figures)
    for what, sides in rounds.items():
        old_rate, rate = (statistics.median(it[0] for it in side) for side in sides)
        old_cost, cost = (statistics.median(it[1] for it in side) for side in sides)
        print(
            f"figure kafka: {what} {rate:,.0f} records/s, {rate / old_rate:.2f} times the released {old_rate:,.0f};"
            f" the agents use {cost:.2f} µs of CPU time per record, the released ones {old_cost:.2f} µs"
        )

"""Steps of the checks in which an application restores its state from compacted topics."""

import json
from typing import NamedTuple

from .clients import Process, expect_equal, kcat
from .cluster import Cluster


class Change(NamedTuple):
    partition: int
    offset: int
    key: str
    value: str | None


def read(cluster: Cluster, topic: str) -> list[Change]:
    """Returns the topic's records as kcat reads them."""
    reader = Process(cluster.fleet, "kcat", kcat(cluster, "-C", "-e", "-J", "-t", topic), cluster.environment())
    reader.finish()
    records = map(json.loads, reader.lines())
    return sorted(Change(it["partition"], it["offset"], it["key"], it["payload"]) for it in records)


def compact(cluster: Cluster, topic: str) -> None:
    """Compacts an idle topic that has updates and tombstones. Exactly the last record of each key must remain."""
    before = read(cluster, topic)
    live = sorted({it.key: it for it in before}.values())
    tombstones = sum(it.value is None for it in live)
    if len(live) == len(before) or not tombstones:
        raise SystemExit(f"{topic} lacks updates or tombstones: {before}")
    names = {it.get("kafka_name"): it["name"] for it in cluster.json("topic", "list")["topics"]}
    # The command waits for the minimum lag, which is a minute.
    cluster.fleet.ask(cluster.running()[0], "topic", "compact", names.get(topic, topic), "--wait", "--timeout", "180s")
    expect_equal(f"{topic} after compaction", read(cluster, topic), live)
    print(f"compaction left {len(live)} of {len(before)} records in {topic}, including {tombstones} tombstones")


def crash(cluster: Cluster, application: Process) -> None:
    """Kills the application with SIGKILL, and then kills and restarts each agent."""
    cluster.fleet.kill(application.name)
    for name in cluster.running():
        cluster.fleet.kill(name)
        cluster.start(name)
        cluster.wait_until_healthy()

"""Idempotent producers write numbered records while leaders and brokers are killed and shards move."""

import collections
import itertools
from collections.abc import Callable

from local_agents import wait_for

from .clients import Load, Process, expect_equal, start
from .cluster import STREAM, TOPIC, Cluster, Record, three_agents

RECORDS = 100_000
KILLS = 6


def wait_for_progress(load: Load) -> None:
    """Waits until both producers have as many acknowledgements as they have been given records so far."""
    due = 2 * (load.sent + 500)
    for producer in load.producers.values():
        producer.wait_for_lines(due)


def kill(cluster: Cluster, name: str, load: Load) -> None:
    """Kills an agent, and restarts it once the producers have continued without it."""
    cluster.fleet.kill(name)
    wait_for_progress(load)
    cluster.start(name)
    cluster.wait_until_healthy()
    wait_for("every shard tolerates a failure", lambda: all(it["tolerates"] for it in cluster.shards()))


def move_shards(cluster: Cluster) -> int:
    """Adds an agent, and returns the number of shards that moved to it."""
    cluster.ask("autopilot", "config", "--set", "stabilization=1s")
    cluster.start("n4")
    cluster.wait_until_healthy()

    def moved() -> int:
        shards = cluster.shards()
        is_settled = all(not it["moving"] and sorted(it["voters"]) == sorted(it["target"]) for it in shards)
        return sum("n4" in it["voters"] for it in shards) if is_settled else 0

    return wait_for("shards have moved", moved, 180)


def verify(name: str, producer: Process, sent: int, stored: list[Record]) -> int:
    """Checks one producer's records, and returns how many were acknowledged without an offset."""
    own = {(it.topic, it.value): it for it in stored if it.value.startswith(name)}
    acknowledged = producer.records()
    for topic in (STREAM, TOPIC):
        partitions = collections.defaultdict(list)
        for it in stored:
            if it.topic == topic and it.value.startswith(name):
                partitions[it.partition].append(int(it.value.split(":")[1]))
        for partition, found in partitions.items():
            expect_equal(f"the order of {name} in {topic}/{partition}", found, sorted(found))
        expect_equal(f"{name} in {topic}", sorted(itertools.chain(*partitions.values())), range(sent))
    expect_equal(f"the acknowledgements of {name}", sorted((it.topic, it.value) for it in acknowledged), sorted(own))
    for it in acknowledged:
        record = own[it.topic, it.value]
        # librdkafka reports no offset if it infers a batch's success from that of a later batch.
        if it != record and (name, it) != ("confluent", record._replace(offset=-1)):
            raise SystemExit(f"{it} was acknowledged, and {record} is stored")
    return sum(it.offset == -1 for it in acknowledged)


def check() -> None:
    with three_agents() as cluster:
        cluster.create_topic()
        load = Load({it: start(cluster, it, "produce", [STREAM, TOPIC]) for it in ("java", "confluent")})
        victims: list[Callable[[], str]] = [
            cluster.leader,
            lambda: wait_for("a shard has a leader", lambda: cluster.shards()[0]["leader"]),
            lambda: [it for it in cluster.ports if it != cluster.leader()][-1],
        ]
        kills = moved = 0
        with load.running(per_second=1000):
            while kills < KILLS or load.sent < RECORDS:
                wait_for_progress(load)
                kill(cluster, victims[kills % len(victims)](), load)
                kills += 1
                if kills == len(victims):
                    moved = move_shards(cluster)
        stored = cluster.stored()
        for name, producer in load.producers.items():
            implicit = verify(name, producer, load.sent, stored)
            print(f"{name}: {load.sent} records are in the stream and in the topic once, in order", end="; ")
            print(f"{implicit} were acknowledged without an offset")
        print(f"{kills} agents were killed, and {moved} shards moved")

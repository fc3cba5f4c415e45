"""Measures what each library does with its default settings: a producer on slow disks, and a consumer that is idle."""

import statistics
import subprocess
import time
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from local_agents import ROOT, Fleet, wait_for

from .clients import start
from .cluster import Cluster, three_agents

LIBRARIES = ["java", "confluent", "kafka_python", "aiokafka", "kafkajs"]
SYNC_MS, RATE, SECONDS = 20, 500, 10
DELAY_RATIO_MAX = 3
PARTITIONS = 300
# A topic has at most 128 shards.
IDLE_TOPICS = ["idle-1", "idle-2", "idle-3"]
# Longer than the libraries' interval of automatic commits, so that the first commit is not counted.
SETTLE_SECONDS = 15
IDLE_SECONDS = 60
MEGABYTES_PER_DAY_MAX = 30
# The most that a log file adds to an entry's size.
FRAME_BYTES = 64
# A log that has consumers also records its clock, in entries that are smaller than any with a command. Their interval
# grows from 10 s to an hour, so one minute says nothing about a day. A leader's first day has at most 74 of them.
CLOCK_ENTRY_BYTES_MAX, CLOCK_ENTRIES_PER_DAY = 120, 74


def native_delay(cluster: Cluster, topic: str) -> float:
    """Returns the median delay of `quorate bench` in seconds."""
    load = ["--rate", str(RATE), "--size", "100", "--duration", f"{SECONDS}s", "--floor", "0s"]
    return float(cluster.json("bench", "--topic", topic, *load)["summary"][0]["p50_us"]["median"]) / 1e6


def check_delays() -> None:
    with Fleet() as fleet:
        library, delay = Path(fleet.home, "slow.so"), Path(fleet.home, "delay")
        subprocess.run(["cc", "-shared", "-fPIC", f"{ROOT}/.ci/slow-sync.c", "-o", library], check=True)
        fleet.environment |= {"LD_PRELOAD": str(library), "SYNC_DELAY": str(delay)}
        cluster = Cluster(fleet)
        cluster.ask("topic", "create", "paced", "--shards", "1")
        delay.write_text(str(SYNC_MS))
        too_slow = []
        for name in LIBRARIES:
            native = native_delay(cluster, "paced")
            producer = start(cluster, name, "pace", ["paced"], f"rate={RATE}", f"records={RATE * SECONDS}")
            producer.finish(180)
            delays = [float(it) for it in producer.lines()]
            if len(delays) != RATE * SECONDS:
                raise SystemExit(f"{name} got {len(delays)} acknowledgements")
            median = statistics.median(delays)
            print(
                f"figure kafka: {name} waits {1000 * median:.0f} ms, {median / native:.2f} times the native"
                f" {1000 * native:.0f} ms; medians at {RATE} records/s, with {SYNC_MS} ms added to each sync"
            )
            if median > DELAY_RATIO_MAX * native:
                too_slow.append(name)
    if too_slow:
        raise SystemExit(f"more than {DELAY_RATIO_MAX} times the native delay: {', '.join(too_slow)}")


def has_settled(cluster: Cluster) -> bool:
    """Returns whether each shard has its preferred leader. A change of leader writes an entry."""
    return all(it["leader"] == it["target"][0] for topic in IDLE_TOPICS for it in cluster.shards(topic))


def run_idle_group(cluster: Cluster, library: str, records: int) -> tuple[datetime, datetime]:
    """Returns the start and end of a time during which the group was idle."""
    consumer = start(cluster, library, "consume", IDLE_TOPICS, f"group.id={library}")
    consumer.wait_for_lines(records)
    time.sleep(SETTLE_SECONDS)
    began = datetime.now(UTC)
    time.sleep(IDLE_SECONDS)
    ended = datetime.now(UTC)
    consumer.stop()
    return began, ended


def stop_and_list_entries(cluster: Cluster, name: str) -> list[Any]:
    """Returns the entries of all logs of an agent."""
    shards = [str(it["shard"]) for topic in IDLE_TOPICS for it in cluster.shards(topic)]
    cluster.fleet.kill(name)
    entries = cluster.entries_on_disk(name)
    for shard in shards:
        entries += cluster.entries_on_disk(name, "--shard", shard)
    return entries


def megabytes_per_day(entries: list[Any], began: datetime, ended: datetime) -> float:
    during = [it for it in entries if began <= datetime.fromisoformat(it["time"]) < ended]
    sizes = [int(it["bytes"]) for it in during if it["entry"] != "records" or it["bytes"] > CLOCK_ENTRY_BYTES_MAX]
    if not sizes:
        raise SystemExit("the logs lack the renewals of the group's lock")
    written = (sum(sizes) + FRAME_BYTES * len(sizes)) * 86_400 / (ended - began).total_seconds()
    clocks = (PARTITIONS + 1) * CLOCK_ENTRIES_PER_DAY * (CLOCK_ENTRY_BYTES_MAX + FRAME_BYTES)
    return (written + clocks) / 1e6


def check_idle_groups() -> None:
    with three_agents() as cluster:
        for topic in IDLE_TOPICS:
            cluster.ask("topic", "create", topic, "--shards", str(PARTITIONS // len(IDLE_TOPICS)))
        # Some libraries commit only the partitions that have had a record.
        records = 10 * PARTITIONS
        producer = start(cluster, "confluent", "produce", IDLE_TOPICS)
        producer.send(f"key-{it} value" for it in range(records // len(IDLE_TOPICS)))
        producer.finish(180)
        wait_for("the leaders have settled", lambda: has_settled(cluster), 300)
        times = {library: run_idle_group(cluster, library, records) for library in LIBRARIES}
        entries = stop_and_list_entries(cluster, "n1")
    too_much = []
    for library, (began, ended) in times.items():
        megabytes = megabytes_per_day(entries, began, ended)
        print(
            f"figure kafka: an idle group of {library} on {PARTITIONS} partitions writes {megabytes:.1f} MB a day"
            f" to an agent's logs; extrapolated from {IDLE_SECONDS} s"
        )
        if megabytes >= MEGABYTES_PER_DAY_MAX:
            too_much.append(library)
    if too_much:
        raise SystemExit(f"{MEGABYTES_PER_DAY_MAX} MB a day or more: {', '.join(too_much)}")

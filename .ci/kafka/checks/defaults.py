"""Measures what each library does with its default settings: a producer on slow disks, and a consumer that is idle."""

import statistics
import subprocess
import time
from pathlib import Path

from local_agents import ROOT, Fleet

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


def log_bytes(cluster: Cluster) -> int:
    """Returns the size of the main log and of all shards, of which each agent has a replica."""
    shards = sum(int(shard["bytes"]) for topic in IDLE_TOPICS for shard in cluster.shards(topic))
    return shards + int(cluster.json("status")["log"]["bytes"])


def idle_megabytes_per_day(cluster: Cluster, library: str, records: int) -> float:
    consumer = start(cluster, library, "consume", IDLE_TOPICS, f"group.id={library}")
    consumer.wait_for_lines(records)
    time.sleep(SETTLE_SECONDS)
    began, before = time.monotonic(), log_bytes(cluster)
    time.sleep(IDLE_SECONDS)
    seconds, grown = time.monotonic() - began, log_bytes(cluster) - before
    consumer.stop()
    return grown / seconds * 86_400 / 1e6


def check_idle_groups() -> None:
    with three_agents() as cluster:
        for topic in IDLE_TOPICS:
            cluster.ask("topic", "create", topic, "--shards", str(PARTITIONS // len(IDLE_TOPICS)))
        # Some libraries commit only the partitions that have had a record.
        records = 10 * PARTITIONS
        producer = start(cluster, "confluent", "produce", IDLE_TOPICS)
        producer.send(f"key-{it} value" for it in range(records // len(IDLE_TOPICS)))
        producer.finish(180)
        too_much = []
        for library in LIBRARIES:
            megabytes = idle_megabytes_per_day(cluster, library, records)
            print(
                f"figure kafka: an idle group of {library} on {PARTITIONS} partitions writes {megabytes:.1f} MB a day"
                f" to an agent's logs; extrapolated from {IDLE_SECONDS} s"
            )
            if megabytes >= MEGABYTES_PER_DAY_MAX:
                too_much.append(library)
    if too_much:
        raise SystemExit(f"{MEGABYTES_PER_DAY_MAX} MB a day or more: {', '.join(too_much)}")

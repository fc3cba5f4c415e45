"""Compares librdkafka's throughput and latency with those of `quorate append - --batch 100` and `quorate tail`."""

import collections
import os
import resource
import statistics
import subprocess
import time
from collections.abc import Callable
from pathlib import Path

from confluent_kafka import Consumer, Producer, TopicPartition

from .clients import kcat
from .cluster import STREAM, TOPIC, Cluster, three_agents

BATCH, VALUE, ROUNDS, SAMPLES = 100, b"x" * 100, 3, 1000
COMMITS = 100
# librdkafka pauses for up to a second whenever its queue of fetched records is full.
LONG_QUEUE = ["-Xqueued.min.messages=10000000", "-Xqueued.max.messages.kbytes=1000000"]


def quorate(cluster: Cluster, *args: str) -> list[str]:
    fleet = cluster.fleet
    return [fleet.program, "--addr", fleet.address(cluster.leader()), "--certs", f"{fleet.home}/pki/admin", *args]


def append(cluster: Cluster, stream: str) -> list[str]:
    return quorate(cluster, "append", "-", "--batch", str(BATCH), "--stream", stream)


def tail(cluster: Cluster, stream: str, *args: str) -> list[str]:
    return quorate(cluster, "tail", "--stream", stream, "--print", r"%value\n", *args)


def timed(command: list[str], source: Path, target: Path) -> tuple[float, float]:
    """Returns the seconds that a command takes, and the share of one core that it uses."""

    def processor_seconds() -> float:
        usage = resource.getrusage(resource.RUSAGE_CHILDREN)
        return usage.ru_utime + usage.ru_stime

    with source.open() as stdin, target.open("w") as stdout:
        began, used = time.monotonic(), processor_seconds()
        code = subprocess.run(["timeout", "600", *command], stdin=stdin, stdout=stdout).returncode
        seconds = time.monotonic() - began
    if code:
        raise SystemExit(f"{command[0]} exited with {code}")
    return seconds, (processor_seconds() - used) / seconds


def throughput(cluster: Cluster, records: int) -> list[float]:
    """Prints the medians of alternating rounds with kcat, and returns the ratios for producing and consuming."""
    lines, output, empty = Path(cluster.fleet.home, "lines"), Path(cluster.fleet.home, "output"), Path(os.devnull)
    lines.write_bytes((VALUE + b"\n") * records)
    rounds = collections.defaultdict(list)
    for number in range(ROUNDS):
        stream = f"kafka-{number}"
        writers = {
            "append": append(cluster, f"native-{number}"),
            "produce": kcat(cluster, "-P", "-t", stream),
            "produce idempotently": kcat(cluster, "-P", "-Xenable.idempotence=true", "-t", f"idempotent-{number}"),
        }
        for what, command in writers.items():
            rounds[what].append(timed(command, lines, output))
        consume = kcat(cluster, "-C", "-q", *LONG_QUEUE, "-c", str(records), "-t", stream)
        for what, command in {"tail": tail(cluster, stream), "consume": consume}.items():
            rounds[what].append(timed(command, empty, output))
            if output.read_bytes() != lines.read_bytes():
                raise SystemExit(f"{command[0]} did not read what kcat wrote")

    def compare(what: str, native: str) -> float:
        (ours, share), (theirs, _) = (sorted(rounds[it])[ROUNDS // 2] for it in (what, native))
        print(
            f"figure kafka: {what} {records / ours:,.0f} records/s, {theirs / ours:.2f} times the native"
            f" {records / theirs:,.0f}; {records:,} records of {len(VALUE)} bytes; kcat used {share:.0%} of a core"
        )
        return theirs / ours

    ratios = [compare("produce", "append"), compare("consume", "tail")]
    # This figure has no limit, because it measures the client too: an idempotent librdkafka uses several times the
    # processor time while it waits for responses, and so competes with the agents.
    compare("produce idempotently", "append")
    return ratios


def p99(*steps: Callable[[], None]) -> list[float]:
    """Alternates the steps, so that a disturbance affects all, and returns the p99 of each in milliseconds."""
    samples: list[list[float]] = [[] for _ in steps]
    warm_up = 20
    for _ in range(warm_up + SAMPLES):
        for step, own in zip(steps, samples, strict=True):
            began = time.perf_counter()
            step()
            own.append(1000 * (time.perf_counter() - began))
    return [statistics.quantiles(own[warm_up:], n=100)[98] for own in samples]


def latency(cluster: Cluster) -> list[float]:
    """Prints the p99 of single batches with confluent-kafka, and returns the native p99 divided by it.

    Producing lasts until the batch is acknowledged. Consuming lasts from a native append until the reader has it.
    """

    def spawn(name: str, command: list[str]) -> subprocess.Popen[bytes]:
        cluster.fleet.started[name] = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, start_new_session=True
        )
        Path(cluster.fleet.home, f"{name}.log").touch()
        return cluster.fleet.started[name]

    batch = (VALUE + b"\n") * BATCH
    appenders = {it: spawn(it, append(cluster, it)) for it in ("appended", "tailed", "fetched")}
    follower = spawn("tail", tail(cluster, "tailed", "--follow"))
    producer = Producer({**cluster.librdkafka(), "enable.idempotence": True})
    consumer = Consumer({**cluster.librdkafka(), "group.id": "unused", "enable.auto.commit": False})
    consumer.assign([TopicPartition("fetched", 0, 0)])

    def append_batch(stream: str) -> None:
        appender = appenders[stream]
        assert appender.stdin and appender.stdout
        appender.stdin.write(batch)
        appender.stdin.flush()
        if not appender.stdout.readline():
            raise SystemExit("`quorate append` exited")

    def produce_batch() -> None:
        for _ in range(BATCH):
            producer.produce("produced", VALUE)
        if producer.flush(30):
            raise SystemExit("a batch was not acknowledged")

    def tail_batch() -> None:
        append_batch("tailed")
        if not follower.stdout or follower.stdout.read(len(batch)) != batch:
            raise SystemExit("`quorate tail` exited")

    def fetch_batch() -> None:
        append_batch("fetched")
        if len(records := consumer.consume(BATCH, 30)) != BATCH or records[-1].value() != VALUE:
            raise SystemExit("a batch was not fetched")

    ratios = []
    for what, steps in (
        ("produce", (lambda: append_batch("appended"), produce_batch)),
        ("consume", (tail_batch, fetch_batch)),
    ):
        theirs, ours = p99(*steps)
        ratios.append(theirs / ours)
        print(
            f"figure kafka: {what} p99 {ours:.2f} ms, {ours / theirs:.2f} times the native {theirs:.2f} ms;"
            f" {SAMPLES:,} batches of {BATCH} records, one at a time"
        )
    consumer.close()
    if subprocess.check_output(tail(cluster, "produced")) != subprocess.check_output(tail(cluster, "appended")):
        raise SystemExit("the producer's records are not all stored")
    return ratios


def commits(cluster: Cluster, topic: str) -> bool:
    """Prints the medians of appending one record and of a member's commit, and returns whether the commit is fast."""
    producer = Producer({**cluster.librdkafka(), "linger.ms": 0})
    settings = {"group.id": topic, "enable.auto.commit": False, "auto.offset.reset": "earliest"}
    consumer = Consumer({**cluster.librdkafka(), **settings})
    consumer.subscribe([topic])
    appended, committed = [], []
    for _ in range(COMMITS):
        began = time.perf_counter()
        producer.produce(topic, VALUE, partition=0)
        producer.flush(30)
        appended.append(time.perf_counter() - began)
        if (record := consumer.poll(30)) is None or record.error():
            raise SystemExit("a record was not fetched")
        began = time.perf_counter()
        consumer.commit(message=record, asynchronous=False)
        committed.append(time.perf_counter() - began)
    consumer.close()
    append_ms, commit_ms = (1000 * statistics.median(it) for it in (appended, committed))
    print(
        f"figure kafka: in a {'topic' if topic == TOPIC else 'stream'}, a synchronous commit takes {commit_ms:.2f} ms,"
        f" and an append {append_ms:.2f} ms; medians of {COMMITS}"
    )
    return commit_ms <= 2 * append_ms + 10


def check_commits(is_enforced: bool) -> None:
    with three_agents() as cluster:
        cluster.create_topic()
        are_fast = [commits(cluster, it) for it in (STREAM, TOPIC)]
    if is_enforced and not all(are_fast):
        raise SystemExit("a commit takes more than twice the time of an append, plus 10 ms")


def check(records: int, is_enforced: bool) -> None:
    check_commits(is_enforced)
    with three_agents() as cluster:
        ratios = latency(cluster)
    with three_agents() as cluster:
        ratios += throughput(cluster, records)
    if is_enforced and min(ratios) < 0.5:
        raise SystemExit("librdkafka has less than half the native throughput, or more than twice the native p99")

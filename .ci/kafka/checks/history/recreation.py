"""An admin deletes and creates one topic under running producers and groups.

These clients have a history of their own, so that the exceptions for deletions weaken no other check.
"""

import itertools
import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from typing import Any

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaError, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from local_agents import wait_for

from .agents import Agents
from .events import Event
from .recorder import COMMANDS, PATIENCE_SECONDS, Recorder
from .recreation_analysis import NAME, NOTICE_SECONDS, is_stranded
from .workload import MEMBER

# The numbers of partitions, in a cycle that has each change between one and several.
PARTITIONS = [2, 2, 1, 1, 3]
# A patient producer writes to partition 0. A hasty one uses keys, and its records for a vanished partition time out.
PRODUCERS = {
    "patient": (0, "delivery.timeout.ms=600000 period.ms=500 records=2"),
    "hasty": (-1, "delivery.timeout.ms=5000 period.ms=500 records=2"),
}
# Java's producer revives a deleted stream, unless it has been idle for this long and has refreshed its metadata since.
IDLE_SECONDS = 5
LIBRARIES = {
    "confluent": "allow.auto.create.topics=false",
    "java": f"metadata.max.idle.ms={IDLE_SECONDS * 1000} max.block.ms=600000",
}
# It fills a new topic beyond the consumers' old positions, with one batch.
BURST = "admin.confluent.burst"
# It has librdkafka's default interval for metadata, so only errors show it that the topic has changed.
UNAWARE = "admin.confluent.unaware"
RETRIABLE = {
    KafkaError.REQUEST_TIMED_OUT,
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_CONTROLLER,
    KafkaError._TIMED_OUT,
    KafkaError._TRANSPORT,
    KafkaError._DESTROY_BROKER,
}


class Recreation(Recorder):
    def __init__(self, agents: Agents, seed: int) -> None:
        super().__init__(agents)
        self.random, self.sizes = random.Random(seed), itertools.cycle(PARTITIONS)
        self.partitions = 0
        # A trim from this offset on could delete records of the current topic.
        self.main_log_needed_from = 0
        self.producers = [f"admin.{library}.{role}" for library in COMMANDS for role in PRODUCERS]
        self.members = [f"admin.{library}.member" for library in COMMANDS]
        self.config: dict[str, Any] = {
            **agents.librdkafka(agents.tokens["admin"]),
            "allow.auto.create.topics": False,
            "socket.connection.setup.timeout.ms": 2000,
            "log_level": 0,
        }
        # The latest acknowledgement by producer and by partition.
        self.acked: dict[str | int, Event] = {}
        # By value, when an acknowledged record was sent. By member and partition, the last value read.
        self.sent: dict[str, float] = {}
        self.reached: dict[tuple[str, int], str] = {}

    def observe(self, it: Event) -> None:
        if it.kind == "acked":
            self.acked[it.client] = self.acked[it.number] = it
            self.sent[it.value] = it.began
        elif it.kind == "read":
            self.reached[it.client, it.number] = it.value

    def begin(self) -> None:
        self.create(next(self.sizes))
        for it in self.producers:
            self.start_producer(it, *PRODUCERS[it.split(".")[2]])
        self.start_producer(BURST, 0, "state=hold delivery.timeout.ms=600000 period.ms=50 records=400")
        for it in (*self.members, UNAWARE):
            self.start_member(it)
        self.wait_for_progress()

    def start_producer(self, client: str, number: int, settings: str) -> None:
        settings = f"enable.idempotence=true linger.ms=20 {LIBRARIES[client.split('.')[1]]} {settings}"
        self.launch("produce", client, self.agents.token, {(NAME, number): 0}, settings)

    def start_member(self, client: str) -> None:
        """Each member has a group of its own, so its position follows from its own events."""
        settings = f"{MEMBER} group.id={client} period.ms=400 allow.auto.create.topics=false"
        if client == UNAWARE:
            # By default, librdkafka ignores for 30 s that the brokers do not know its topic.
            settings += " topic.metadata.refresh.interval.ms=300000 topic.metadata.propagation.max.ms=1000"
        self.launch("consume", client, self.agents.token, {(NAME, it): 0 for it in range(max(PARTITIONS))}, settings)

    def request(
        self, send: Callable[[AdminClient], Mapping[str, Future[Any]]], expected: int | None = None
    ) -> tuple[Future[Any], int]:
        """Repeats a request until it succeeds or has the `expected` error. Returns the result and the attempts."""
        attempts = itertools.count(1)

        def attempt() -> tuple[Future[Any], int] | None:
            # An abandoned deletion could hit the successor, so the client outwaits a paused agent.
            admin = AdminClient({**self.config, "socket.timeout.ms": 2000 * PATIENCE_SECONDS})
            result, count = send(admin)[NAME], next(attempts)
            if (error := result.exception()) is None or error.args[0].code() == expected:
                return result, count
            if error.args[0].code() not in RETRIABLE:
                raise SystemExit(f"the admin of {NAME} got the final error {error}")
            return None

        return wait_for(f"a request about {NAME} succeeds", attempt, 2 * PATIENCE_SECONDS)

    def note_since(self, began: float, kind: str, number: int = -1, offset: int = -1, value: str = "-") -> None:
        self.history.append(Event(began, time.monotonic(), "-", kind, NAME, number, offset, value))

    def delete(self) -> None:
        self.copy()
        began = time.monotonic()
        result, attempts = self.request(
            lambda admin: admin.delete_topics([NAME], operation_timeout=30), KafkaError.UNKNOWN_TOPIC_OR_PART
        )
        self.note_since(began, "deleted", value="repeated" if attempts > 1 and self.agents.topics == "streams" else "-")
        if result.exception() and attempts == 1:
            raise SystemExit(f"{NAME} was unknown before its deletion")

    def create(self, partitions: int) -> None:
        began = time.monotonic()
        result, attempts = self.request(
            lambda admin: admin.create_topics([NewTopic(NAME, partitions, 3)], operation_timeout=30),
            KafkaError.TOPIC_ALREADY_EXISTS,
        )
        is_revived = result.exception() is not None and self.agents.topics == "streams"
        self.note_since(began, "created", value="revived" if is_revived else "-")
        # A revived stream has one partition. Asking is a last resort: an agent that is cut off describes an old topic.
        if is_revived and partitions > 1:
            described, _ = self.request(lambda admin: admin.describe_topics(TopicCollection([NAME])))
            partitions = len(described.result().partitions)
        elif result.exception() and attempts == 1 and not is_revived:
            raise SystemExit(f"{NAME} exists after its deletion, although no client may create it")
        how = "revived" if is_revived else "created"
        print(f"  ({time.monotonic():.1f}) {how} {NAME}, partitions {self.partitions} -> {partitions}", flush=True)
        self.partitions = partitions

    def copy(self) -> None:
        """Notes the records that a new consumer finds. Native readers also see a stream's deleted records."""
        wait_for(f"a new consumer reads {NAME}", self.try_copy, PATIENCE_SECONDS)

    def try_copy(self) -> bool:
        began = time.monotonic()
        config = {**self.config, "group.id": "unused", "enable.auto.commit": False, "enable.partition.eof": True}
        with closing(Consumer(config)) as consumer, suppress(KafkaException):
            partitions = [TopicPartition(NAME, it, OFFSET_BEGINNING) for it in range(self.partitions)]
            ends = {it.partition: consumer.get_watermark_offsets(it, 5)[1] for it in partitions}
            consumer.assign(partitions)
            while ends and time.monotonic() < began + 20:
                if (record := consumer.poll(0.1)) is None or (number := record.partition() or 0) not in ends:
                    continue
                offset = record.offset() or 0
                if (error := record.error()) is None:
                    self.note("stored", (NAME, number), offset, (record.value() or b"-").decode())
                elif error.code() != KafkaError._PARTITION_EOF:
                    continue
                if offset >= ends[number]:
                    self.note_since(began, "copied", number, ends.pop(number))
            return not ends
        return False

    @contextmanager
    def preventing_revival(self, producers: list[str]) -> Iterator[None]:
        """Holds the producers during the block, if their token may revive the name."""
        if self.agents.topics == "own" or not producers:
            yield
            return
        with self.holding(producers):
            time.sleep(IDLE_SECONDS + 3)
            yield

    def replace(self) -> None:
        """Replaces the topic so quickly that clients may not notice."""
        partitions = next(self.sizes)
        with self.preventing_revival([it for it in self.producers if ".java." in it and partitions > 1]):
            self.delete()
            time.sleep(self.random.choice([0, 0, 1, 3]))
            self.create(partitions)
            if self.random.random() < 0.3:
                self.send("once", BURST)
        self.wait_for_progress()

    def try_burst(self) -> bool:
        """Fails while librdkafka still takes the topic for unknown."""
        began, start = time.monotonic(), len(self.history)

        def reports() -> set[str]:
            return {it.kind for it in self.history[start:] if it.client == BURST and it.ended > began}

        self.send("once", BURST)
        self.wait("the burst is reported", lambda: [] if reports() else [BURST])
        return "acked" in reports()

    def replace_slowly(self) -> None:
        """Leaves the name deleted until every consumer must have noticed. No fault may be injected meanwhile."""
        began, main_log_end = time.monotonic(), self.main_log_end()
        with self.preventing_revival(self.producers):
            self.delete()
            time.sleep(NOTICE_SECONDS)
            # A fetch from the empty successor would reset the position, whatever the broker has answered so far.
            self.send("pause", UNAWARE)
            time.sleep(1)
            self.create(next(self.sizes))
            wait_for(f"{BURST} fills {NAME}", self.try_burst, PATIENCE_SECONDS)
            self.send("resume", UNAWARE)
        self.main_log_needed_from = main_log_end
        try:
            self.wait_for_progress()
        finally:
            self.note_since(began, "calm")

    @contextmanager
    def repeating(self) -> Iterator[None]:
        """Replaces the topic during the block, at least once."""
        stop, main_log_end = threading.Event(), self.main_log_end()

        def repeat() -> None:
            self.replace()
            while not stop.is_set():
                self.replace()

        with ThreadPoolExecutor() as pool:
            replacing = pool.submit(repeat)
            try:
                yield
            finally:
                stop.set()
            replacing.result()
        self.main_log_needed_from = main_log_end

    def main_log_end(self) -> int:
        return int(self.agents.json("append", "end", "--stream", "marker")["first"])

    def wait_for_progress(self) -> None:
        """Waits until every producer and partition has a new record, and the members have caught up."""
        now = time.monotonic()
        due: list[str | int] = [*self.producers, *range(self.partitions)]

        def idle() -> list[str | int]:
            return [it for it in due if it not in self.ended and (it not in self.acked or self.acked[it].began < now)]

        self.wait(f"all write to {NAME}", idle)
        self.wait_for_reads(now)

    def wait_for_reads(self, sent_since: float) -> None:
        """Waits until the members have read a record of each partition that was sent at that time or later."""

        def behind(*members: str) -> list[tuple[str, int]]:
            due = [(member, it) for member in members for it in range(self.partitions) if member not in self.ended]
            return [it for it in due if self.sent.get(self.reached.get(it, "-"), 0) < sent_since]

        def members_behind() -> list[tuple[str, int]]:
            self.restart_stranded_members()
            return behind(*self.members)

        self.wait(f"the groups read {NAME}", members_behind)
        deadline = time.monotonic() + 3
        self.wait(f"{UNAWARE} reads or stalls", lambda: behind(UNAWARE) if time.monotonic() < deadline else [])
        # With Kafka too, it may need minutes to find the successor or an added partition.
        if behind(UNAWARE):
            self.stop([UNAWARE])
            self.start_member(UNAWARE)
            self.wait(f"{UNAWARE} reads {NAME}", lambda: behind(UNAWARE))

    def restart_stranded_members(self) -> None:
        for it in self.members:
            if is_stranded(self.history, it, time.monotonic()):
                self.note("stranded", client=it)
                self.stop([it])
                self.start_member(it)

    def finish(self) -> None:
        self.wait_for_progress()
        self.stop([*self.producers, BURST, *self.members, UNAWARE])
        self.copy()

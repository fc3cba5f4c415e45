"""librdkafka's clients in a history. `checks/history/recorder.py` describes the commands."""

import itertools
import logging
import os
import re
import sys
import threading
import time
import traceback
from collections.abc import Callable
from contextlib import closing, suppress
from functools import partial
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

UNKNOWN = {KafkaError.UNKNOWN_TOPIC_OR_PART, KafkaError._UNKNOWN_TOPIC, KafkaError._UNKNOWN_PARTITION}
# With these errors, a broker states that it has not stored the batch.
REFUSALS = {
    KafkaError.INVALID_RECORD,
    KafkaError.LEADER_NOT_AVAILABLE,
    KafkaError.NOT_ENOUGH_REPLICAS,
    KafkaError.NOT_LEADER_FOR_PARTITION,
    KafkaError.POLICY_VIOLATION,
    KafkaError.UNKNOWN_TOPIC_OR_PART,
}
# librdkafka reports a new broker, and the resending of a refused batch, only in its debug log.
REROUTED = re.compile(
    r"(\S+) \[(\d+)\]: (delegating to broker|MessageSet .* encountered error: .*Refresh.*NotPersisted)"
)
# If a broker vanishes from the metadata, librdkafka resends its unanswered batches, even with no retries.
RESENT = re.compile(r"(\S+) \[(\d+)\]: MessageSet .* encountered error: Local: Broker handle destroyed")


def position(record: Message) -> TopicPartition:
    offset = record.offset()
    return TopicPartition(record.topic() or "-", record.partition() or 0, -1 if offset is None else offset)


def parse_partitions(listed: str) -> list[TopicPartition]:
    fields = (it.split(":") for it in listed.split(",") if it)
    return [TopicPartition(topic, int(number), int(offset)) for topic, number, offset in fields]


def logger_with(name: str, observe: Callable[[logging.LogRecord], bool]) -> logging.Logger:
    """Returns a logger that prints the lines for which `observe` returns true."""
    logger = logging.Logger(name)
    logger.addHandler(logging.StreamHandler())
    logger.addFilter(observe)
    return logger


class Client:
    def __init__(self, name: str, token: str, partitions: str, *settings: str) -> None:
        self.name = name
        self.partitions = parse_partitions(partitions)
        self.config: dict[str, Any] = {
            "bootstrap.servers": os.environ["KAFKA_BROKERS"],
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": os.environ["KAFKA_CA"],
            "sasl.mechanism": "PLAIN",
            "sasl.username": "token",
            "sasl.password": token,
            "client.id": name,
            **dict(it.split("=") for it in settings),
        }
        self.state: str = self.config.pop("state", "resume")

    def emit(self, kind: str, partitions: list[TopicPartition], began: float = 0, value: str = "-") -> None:
        now = time.monotonic()
        for it in partitions:
            line = f"{began or now} {now} {self.name} {kind} {it.topic} {it.partition} {max(it.offset, -1)} {value}\n"
            os.write(1, line.encode())

    def run(self, command: str) -> None:
        try:
            {"produce": self.produce, "consume": self.consume, "probe": self.probe}[command]()
            self.emit("closed", [TopicPartition("-")])
        except Exception as error:
            traceback.print_exc()
            self.emit("crashed", [TopicPartition("-")], value=repr(error))

    def observe_routes(self, line: logging.LogRecord) -> bool:
        for kind, pattern in (("rerouted", REROUTED), ("resent", RESENT)):
            if found := pattern.search(line.getMessage()):
                self.emit(kind, [TopicPartition(found[1], int(found[2]))])
        return line.levelno > logging.DEBUG

    def produce(self) -> None:
        is_idempotent = self.config["enable.idempotence"] == "true"
        if not is_idempotent:
            self.config.update(debug="msg,topic", logger=logger_with(self.name, self.observe_routes))

        def report(began: float, value: str, error: KafkaError | None, record: Message) -> None:
            if error:
                print(value, error, file=sys.stderr)
                # librdkafka destroys the records that it was about to retry when their partition vanishes.
                if error.code() in (*UNKNOWN, KafkaError._DESTROY):
                    self.emit("unknown", [position(record)], began, value)
                if not is_idempotent and error.code() in REFUSALS:
                    self.emit("refused", [position(record)], began, value)
                # librdkafka's own errors have codes below those of the protocol.
                elif not is_idempotent and error.code() < KafkaError.UNKNOWN:
                    self.emit("abandoned", [position(record)], began, value)
            self.emit("failed" if error else "acked", [position(record)], began, value)

        period, records = int(self.config.pop("period.ms")) / 1000, int(self.config.pop("records"))
        invalid_every = int(self.config.pop("invalid.every", 0))
        producer, numbers = Producer(self.config), itertools.count()
        while self.state != "stop":
            began = time.monotonic()
            partitions = [] if self.state == "hold" else self.partitions
            if partitions and self.state == "once":
                self.state = "hold"
            for it in partitions * records:
                number = next(numbers)
                value = f"{self.name}:{number}"
                key = value if it.partition < 0 else None
                is_invalid = invalid_every and number % invalid_every == 0
                headers: dict[str, str | bytes | None] = {"kafka.null": ""} if is_invalid else {}
                on_delivery = partial(report, began, value)
                try:
                    producer.produce(it.topic, value, key, it.partition, on_delivery=on_delivery, headers=headers)
                except KafkaException as error:
                    if error.args[0].code() not in UNKNOWN:
                        raise
                    self.emit("unknown", [it], began, value)
                    self.emit("failed", [TopicPartition(it.topic, it.partition)], began, value)
            while (left := began + period - time.monotonic()) > 0.001:
                producer.poll(left)
        producer.flush()

    def poll(self, consumer: Consumer) -> TopicPartition | None:
        """Returns the position of the next record or reset, if there is one."""
        if (record := consumer.poll(0.02)) is None:
            return None
        if (error := record.error()) is None:
            self.emit("read", [position(record)], value=(record.value() or b"-").decode())
        elif error.code() == KafkaError._AUTO_OFFSET_RESET:
            self.emit("reset", [position(record)])
        elif error.code() == KafkaError._FATAL:
            raise KafkaException(error)
        else:
            print(self.name, error, file=sys.stderr)
            if error.code() in UNKNOWN:
                self.emit("unknown", [position(record)])
            return None
        return position(record)

    def commit(self, consumer: Consumer, offsets: list[TopicPartition]) -> bool:
        began = time.monotonic()
        try:
            results = consumer.commit(offsets=offsets, asynchronous=False)
        except KafkaException as error:
            print(self.name, error, file=sys.stderr)
            self.emit("uncertain", offsets, began)
            return False
        for it in results:
            self.emit("uncertain" if it.error else "committed", [it], began)
        return not any(it.error for it in results)

    def observe_log(self, line: logging.LogRecord) -> bool:
        """If a fetch reveals that the topic is deleted, librdkafka only logs that, and keeps its position."""
        if deleted := re.search(r"Topic (\S+) .*partition count changed from \d+ to 0", line.getMessage()):
            self.emit("unknown", [TopicPartition(deleted[1])])
        return True

    def consume(self) -> None:
        uncommitted: dict[tuple[str, int], int] = {}
        paused: list[TopicPartition] = []
        period = int(self.config.pop("period.ms")) / 1000
        idle = parse_partitions(self.config.pop("idle.partitions", ""))
        idle_offsets = itertools.cycle(map(int, self.config.pop("idle.offsets", "0").split(",")))

        def change(kind: str, _: Consumer, partitions: list[TopicPartition]) -> None:
            uncommitted.clear()
            self.emit(kind, partitions)
            if kind == "assigned" and not partitions:
                self.emit("unassigned", [TopicPartition("-")])

        logger = logger_with(self.name, self.observe_log)
        with closing(Consumer({**self.config, "partition.assignment.strategy": "range", "logger": logger})) as consumer:
            topics = sorted({it.topic for it in self.partitions})
            consumer.subscribe(topics, on_assign=partial(change, "assigned"), on_revoke=partial(change, "revoked"))
            for turn in itertools.takewhile(lambda _: self.state != "stop", itertools.count()):
                if self.state == "pause" and not paused:
                    consumer.pause(paused := consumer.assignment())
                elif self.state != "pause" and paused:
                    consumer.resume(paused)
                    paused = []
                due = [*self.partitions, *idle] if turn % 4 == 0 else []
                if self.state != "hold":
                    deadline = time.monotonic() + 0.1
                    while time.monotonic() < deadline and (read := self.poll(consumer)):
                        uncommitted[read.topic, read.partition] = read.offset + 1
                    offsets = [TopicPartition(*it, offset) for it, offset in uncommitted.items()]
                    # A commit without an assignment would fail, and make the member join again.
                    if idle and consumer.assignment():
                        offset = next(idle_offsets)
                        offsets += [TopicPartition(it.topic, it.partition, offset) for it in idle]
                    if offsets and self.commit(consumer, offsets):
                        uncommitted.clear()
                        due = due or idle
                if due:
                    with suppress(KafkaException):
                        began = time.monotonic()
                        found = consumer.committed(due, 1)
                        self.emit("found", [it for it in found if not it.error], began)
                time.sleep(period)

    def probe(self) -> None:
        with closing(Consumer({**self.config, "group.id": "unused", "auto.offset.reset": "error"})) as consumer:
            consumer.assign(self.partitions)
            waiting = {(it.topic, it.partition) for it in self.partitions}
            while waiting:
                if read := self.poll(consumer):
                    waiting.discard((read.topic, read.partition))


clients: dict[str, Client] = {}
for command, name, *args in map(str.split, sys.stdin):
    if args:
        clients[name] = Client(name, *args)
        threading.Thread(target=clients[name].run, args=[command], daemon=True).start()
    else:
        clients[name].state = command

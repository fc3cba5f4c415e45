"""The driver for confluent-kafka, which wraps librdkafka. `checks/clients.py` describes the commands."""

import os
import signal
import sys
import threading
import time
from typing import Any

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

command, topics = sys.argv[1], sys.argv[2].split(",")
config: dict[str, Any] = {
    "bootstrap.servers": os.environ["KAFKA_BROKERS"],
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": os.environ["KAFKA_CA"],
    "sasl.mechanism": "PLAIN",
    "sasl.username": "token",
    "sasl.password": os.environ["KAFKA_TOKEN"],
    **dict(setting.split("=", 1) for setting in sys.argv[3:]),
}


def show(record: Message) -> None:
    offset, key, value = record.offset(), record.key() or b"", record.value() or b""
    print(record.topic(), record.partition(), -1 if offset is None else offset, key.decode(), value.decode())


def delivered(error: KafkaError | None, record: Message) -> None:
    if error:
        raise KafkaException(error)
    show(record)


def produce() -> None:
    producer = Producer({**config, "enable.idempotence": True, "queue.buffering.max.messages": 1_000_000})
    for key, value in map(str.split, sys.stdin):
        for topic in topics:
            producer.produce(topic, key=key, value=value, on_delivery=delivered)
        producer.poll(0)
    producer.flush()


def pace() -> None:
    rate, records = int(config.pop("rate")), int(config.pop("records"))
    producer = Producer(config)

    def report(error: KafkaError | None, record: Message) -> None:
        if error:
            raise KafkaException(error)
        print(record.latency())

    producer.produce(topics[0], b"first")
    producer.flush()
    began = time.monotonic()
    for number in range(records):
        time.sleep(max(0, began + number / rate - time.monotonic()))
        producer.produce(topics[0], b"x" * 100, on_delivery=report)
        producer.poll(0)
    producer.flush()


def consume() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    # By default an offset is stored before the record is processed, so a killed consumer could skip it.
    consumer = Consumer({**config, "auto.offset.reset": "earliest", "enable.auto.offset.store": False})
    consumer.subscribe(topics)
    while not stop.is_set():
        if (record := consumer.poll(0.1)) is None:
            continue
        if (error := record.error()) is None:
            show(record)
            consumer.store_offsets(record)
        elif error.code() == KafkaError._FATAL:
            raise KafkaException(error)
        else:
            print(error, file=sys.stderr)
    consumer.close()


def create() -> None:
    partitions = int(config.pop("partitions"))
    admin = AdminClient(config)
    admin.create_topics([NewTopic(topics[0], partitions, 3)])[topics[0]].result()


def delete() -> None:
    admin = AdminClient(config)
    admin.delete_topics(topics)[topics[0]].result()


def transact() -> None:
    Producer({**config, "transactional.id": "payments"}).init_transactions()


{it.__name__: it for it in (produce, pace, consume, create, delete, transact)}[command]()

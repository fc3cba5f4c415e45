"""The driver for kafka-python. `checks/clients.py` describes the commands."""

import logging
import os
import signal
import sys
import threading
import time

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer
from kafka.coordinator.assignors.cooperative_sticky import CooperativeStickyAssignor
from kafka.coordinator.assignors.range import RangePartitionAssignor

command, topics = sys.argv[1], sys.argv[2].split(",")
settings = dict(setting.split("=", 1) for setting in sys.argv[3:])
connection = {
    "bootstrap_servers": os.environ["KAFKA_BROKERS"].split(","),
    "security_protocol": "SASL_SSL",
    "ssl_cafile": os.environ["KAFKA_CA"],
    "sasl_mechanism": "PLAIN",
    "sasl_plain_username": "token",
    "sasl_plain_password": os.environ["KAFKA_TOKEN"],
}


def produce() -> None:
    codec = settings["compression.type"]
    producer = KafkaProducer(**connection, compression_type=None if codec == "none" else codec)
    sent = [
        (producer.send(topic, key=key.encode(), value=value.encode()), key, value)
        for key, value in map(str.split, sys.stdin)
        for topic in topics
    ]
    for future, key, value in sent:
        stored = future.get()
        print(stored.topic, stored.partition, stored.offset, key, value)
    producer.close()


def pace() -> None:
    producer = KafkaProducer(**connection)
    producer.send(topics[0], b"first").get()
    began, sent = time.monotonic(), []
    for number in range(int(settings["records"])):
        due = began + number / int(settings["rate"])
        time.sleep(max(0, due - time.monotonic()))
        sent.append(producer.send(topics[0], b"x" * 100))
        sent[-1].add_callback(lambda _, due=due: print(time.monotonic() - due))
    for future in sent:
        future.get()
    producer.close()


def consume() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    is_cooperative = settings.get("partition.assignment.strategy") == "cooperative-sticky"
    consumer = KafkaConsumer(
        *topics,
        **connection,
        group_id=settings["group.id"],
        auto_offset_reset="earliest",
        partition_assignment_strategy=[CooperativeStickyAssignor if is_cooperative else RangePartitionAssignor],
        **{name.replace(".", "_"): int(value) for name, value in settings.items() if name.endswith(".ms")},
    )
    while not stop.is_set():
        for records in consumer.poll(100).values():
            for record in records:
                print(record.topic, record.partition, record.offset, record.key.decode(), record.value.decode())
    consumer.close()


def create() -> None:
    topic = {"num_partitions": int(settings["partitions"]), "replication_factor": 3}
    KafkaAdminClient(**connection).create_topics({topics[0]: topic})


def delete() -> None:
    KafkaAdminClient(**connection).delete_topics(topics)


def transact() -> None:
    KafkaProducer(**connection, transactional_id="payments").init_transactions()


logging.basicConfig(level=os.environ.get("KAFKA_PYTHON_LOG", "WARNING"))
{it.__name__: it for it in (produce, pace, consume, create, delete, transact)}[command]()

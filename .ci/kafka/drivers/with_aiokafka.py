"""The driver for aiokafka. `checks/clients.py` describes the commands."""

import asyncio
import logging
import os
import signal
import ssl
import sys
import time

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic
from aiokafka.coordinator.assignors.range import RangePartitionAssignor

command, topics = sys.argv[1], sys.argv[2].split(",")
settings = dict(setting.split("=", 1) for setting in sys.argv[3:])
connection = {
    "bootstrap_servers": os.environ["KAFKA_BROKERS"].split(","),
    "security_protocol": "SASL_SSL",
    "ssl_context": ssl.create_default_context(cafile=os.environ["KAFKA_CA"]),
    "sasl_mechanism": "PLAIN",
    "sasl_plain_username": "token",
    "sasl_plain_password": os.environ["KAFKA_TOKEN"],
}


async def produce() -> None:
    codec = None if settings["compression.type"] == "none" else settings["compression.type"]
    async with AIOKafkaProducer(**connection, enable_idempotence=True, compression_type=codec) as producer:
        sent = [
            (await producer.send(topic, key=key.encode(), value=value.encode()), key, value)
            for key, value in map(str.split, sys.stdin)
            for topic in topics
        ]
        for future, key, value in sent:
            stored = await future
            print(stored.topic, stored.partition, stored.offset, key, value)


async def pace() -> None:
    async with AIOKafkaProducer(**connection) as producer, asyncio.TaskGroup() as tasks:

        async def send(due: float) -> None:
            await producer.send_and_wait(topics[0], b"x" * 100)
            print(time.monotonic() - due)

        await producer.send_and_wait(topics[0], b"first")
        began = time.monotonic()
        for number in range(int(settings["records"])):
            due = began + number / int(settings["rate"])
            await asyncio.sleep(due - time.monotonic())
            tasks.create_task(send(due))


async def consume() -> None:
    stop = asyncio.Event()
    asyncio.get_running_loop().add_signal_handler(signal.SIGTERM, stop.set)
    async with AIOKafkaConsumer(
        *topics,
        **connection,
        group_id=settings["group.id"],
        auto_offset_reset="earliest",
        partition_assignment_strategy=[RangePartitionAssignor],
        **{name.replace(".", "_"): int(value) for name, value in settings.items() if name.endswith(".ms")},
    ) as consumer:
        while not stop.is_set():
            for records in (await consumer.getmany(timeout_ms=100)).values():
                for record in records:
                    print(record.topic, record.partition, record.offset, record.key.decode(), record.value.decode())


async def create() -> None:
    admin = AIOKafkaAdminClient(**connection)
    await admin.start()
    try:
        response = await admin.create_topics([NewTopic(topics[0], int(settings["partitions"]), 3)])
    finally:
        await admin.close()
    if any(error[1] for error in response.topic_errors):
        sys.exit(str(response))


async def delete() -> None:
    admin = AIOKafkaAdminClient(**connection)
    await admin.start()
    try:
        await admin.delete_topics(topics)
    finally:
        await admin.close()


async def transact() -> None:
    async with AIOKafkaProducer(**connection, transactional_id="payments") as producer:
        await producer.begin_transaction()


logging.basicConfig(level=os.environ.get("KAFKA_PYTHON_LOG", "WARNING"))
commands = {it.__name__: it for it in (produce, pace, consume, create, delete, transact)}
asyncio.run(commands[command]())

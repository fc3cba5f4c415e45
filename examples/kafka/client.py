"""Produces one record, and then consumes in a group until it is interrupted. Needs confluent-kafka."""

import os

from confluent_kafka import Consumer, Producer

connection = {
    "bootstrap.servers": os.environ["KAFKA_BROKERS"],
    "security.protocol": "SASL_SSL",
    "ssl.ca.location": os.environ["KAFKA_CA"],
    "sasl.mechanism": "PLAIN",
    "sasl.username": "token",
    "sasl.password": os.environ["KAFKA_TOKEN"],
}

producer = Producer({**connection, "enable.idempotence": True})
producer.produce("orders", key="order-1", value="paid", on_delivery=lambda error, _: print(error or "stored"))
producer.flush()

consumer = Consumer({**connection, "group.id": "billing", "auto.offset.reset": "earliest"})
consumer.subscribe(["orders"])
try:
    while True:
        if record := consumer.poll(1):
            print(record.error() or f"{record.offset()} {(record.value() or b'').decode()}", flush=True)
finally:
    consumer.close()

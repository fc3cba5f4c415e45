"""An admin creates an application's topics in one request, and its services read all of them with one token."""

import time

from confluent_kafka import Producer
from confluent_kafka.admin import AdminClient
from confluent_kafka.cimpl import NewTopic

from .clients import Process, expect_equal, start
from .cluster import Cluster, Record, three_agents

TOPICS = {f"shop.events.{it}": 6 + it % 7 for it in range(30)}
SERVICES = ["java", *["confluent", "kcat"] * 4, "java"]


def create_topics(cluster: Cluster) -> None:
    admin = AdminClient({**cluster.librdkafka(cluster.create_token("operator", "admin"))})
    topics = [NewTopic(name, partitions, 3) for name, partitions in TOPICS.items()]
    began = time.monotonic()
    results = admin.create_topics(topics, operation_timeout=60, request_timeout=90)
    if errors := {name: it.exception() for name, it in results.items() if it.exception()}:
        raise SystemExit(f"{len(errors)} topics were not created, such as {errors.popitem()}")
    seconds = time.monotonic() - began
    print(f"one request created {len(TOPICS)} topics of {sum(TOPICS.values())} partitions in {seconds:.1f} s")
    listed = [(name, len(it.partitions)) for name, it in admin.list_topics(timeout=60).topics.items()]
    expect_equal("the topics", sorted(listed), sorted(TOPICS.items()))


def exchange(cluster: Cluster, services: list[Process], offset: int) -> None:
    """Writes one record to each partition. Each service must read exactly those."""
    records = [Record(name, it, offset, "key", f"{name}/{it}") for name in TOPICS for it in range(TOPICS[name])]
    producer = Producer({**cluster.librdkafka(), "enable.idempotence": True})
    for it in records:
        producer.produce(it.topic, it.value, it.key, it.partition)
    if left := producer.flush(120):
        raise SystemExit(f"{left} records were not acknowledged")
    earlier = offset * len(records)
    for service in services:
        service.wait_for_lines(earlier + len(records))
        expect_equal(f"the records of {service.name}", sorted(service.records()[earlier:]), sorted(records))


def check() -> None:
    with three_agents() as cluster:
        create_topics(cluster)
        groups = {f"service-{number}": library for number, library in enumerate(SERVICES)}
        services = [start(cluster, it, "consume", list(TOPICS), f"group.id={group}") for group, it in groups.items()]
        # In the second round, all services are waiting on all partitions.
        for offset in range(2):
            exchange(cluster, services, offset)
        for it in services:
            it.stop()
        print(f"{len(services)} groups read every partition with one token")

"""The driver for confluent-kafka's admin client. `checks/admin_clients.py` describes the requests."""

import json
import sys
from collections.abc import Iterator

from confluent_kafka import ConsumerGroupTopicPartitions, KafkaException, TopicCollection, TopicPartition
from confluent_kafka.admin import (  # type: ignore[attr-defined]
    AdminClient,
    AlterConfigOpType,
    ConfigEntry,
    ConfigResource,
)
from confluent_kafka.cimpl import NewTopic

admin = AdminClient(json.loads(sys.argv[1]))


def answer(words: list[str]) -> Iterator[object]:
    match words:
        case ["brokers"]:
            yield from (it.port for it in admin.describe_cluster().result().nodes)
        case ["create", topic, partitions, key, value]:
            admin.create_topics([NewTopic(topic, int(partitions), 3, config={key: value})])[topic].result()
        case ["topics"]:
            yield from admin.list_topics().topics
        case ["replicas", topic]:
            described = admin.describe_topics(TopicCollection([topic]))[topic].result()
            yield from (len(it.replicas) for it in described.partitions)
        case ["setting", topic, key]:
            resource = ConfigResource("topic", topic)
            yield admin.describe_configs([resource])[resource].result()[key].value
        case ["alter", topic, key, value]:
            resource = ConfigResource("topic", topic, set_config={key: value})
            admin.alter_configs([resource])[resource].result()
        case ["set", topic, key, value]:
            change = ConfigEntry(key, value, incremental_operation=AlterConfigOpType.SET)
            resource = ConfigResource("topic", topic, incremental_configs=[change])
            admin.incremental_alter_configs([resource])[resource].result()
        case ["trim", topic, offset]:
            (deletion,) = admin.delete_records([TopicPartition(topic, 0, int(offset))]).values()
            yield deletion.result().low_watermark
        case ["delete", topic]:
            admin.delete_topics([topic])[topic].result()
        case ["groups"]:
            listed = admin.list_consumer_groups().result()
            if listed.errors:
                raise KafkaException(listed.errors[0])
            yield from (it.group_id for it in listed.valid)
        case ["group", group]:
            described = admin.describe_consumer_groups([group])[group].result()
            yield described.state.name
            for member in described.members:
                yield from (
                    f"{member.client_id}:{it.topic}:{it.partition}" for it in member.assignment.topic_partitions
                )
        case ["offsets", group]:
            listed = admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(group)])[group].result()
            yield from (f"{it.topic}:{it.partition}:{it.offset}" for it in listed.topic_partitions)
        case ["reset", group, topic, offset]:
            offsets = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, int(offset))])
            if refusal := admin.alter_consumer_group_offsets([offsets])[group].result().topic_partitions[0].error:
                raise KafkaException(refusal)
        case ["drop", group]:
            admin.delete_consumer_groups([group])[group].result()
        case _:
            raise ValueError(words)


for line in sys.stdin:
    try:
        print(*answer(line.split()))
    except KafkaException as error:
        print(error, file=sys.stderr)
        print(f"error={error.args[0].code()}")

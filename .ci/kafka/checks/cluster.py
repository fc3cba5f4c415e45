"""Agents that serve the Kafka port on loopback, with TLS and tokens."""

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

from local_agents import Fleet, free_port, wait_for

STREAM, TOPIC, SHARDS = "orders.v1", "payments", 12


class Record(NamedTuple):
    topic: str
    partition: int
    offset: int
    key: str
    value: str


class Cluster:
    """Agents that keep their Kafka ports when they are restarted."""

    def __init__(self, fleet: Fleet, voters: int = 3, topics: str = "streams") -> None:
        self.voters, self.topics = voters, topics
        self.fleet, self.ca = fleet, f"{fleet.home}/pki/admin/ca.pem"
        self.ports: dict[str, int] = {}
        fleet.quorate("certs", "issue", "api", "broker", "--ip", "127.0.0.1", "--out", f"{fleet.home}/pki")
        for number in range(1, voters + 1):
            self.start(f"n{number}")
        self.wait_until_healthy()
        self.token = self.create_token("shop", "append")

    def start(self, name: str) -> None:
        port = self.ports.setdefault(name, free_port())
        mode = [] if self.topics == "streams" else ["--kafka-topics", self.topics]
        self.fleet.agent(name, *mode, "--kafka", str(port), "--api-certs", f"{self.fleet.home}/pki/broker")

    def running(self) -> list[str]:
        return [name for name in self.ports if name in self.fleet.started]

    def wait_until_healthy(self) -> None:
        """Waits until every agent knows a leader and the Kafka addresses of all agents."""
        expected = {name: f"127.0.0.1:{port}" for name, port in self.ports.items()}

        def has_addresses(name: str) -> bool:
            members = json.loads(self.fleet.ask(name, "members", "--format", "json"))["members"]
            return {it["name"]: it["tags"].get("quorate.kafka") for it in members} == expected

        condition = f"leader,alive={len(self.ports)},voters={self.voters}"
        for name in self.ports:
            self.fleet.ask(name, "members", "--wait", condition, "--timeout", "60s")
        wait_for("the agents publish their Kafka addresses", lambda: all(map(has_addresses, self.ports)))

    def ask(self, *args: str) -> str:
        return self.fleet.ask(self.running()[0], *args, "--timeout", "60s")

    def json(self, *args: str) -> Any:
        return json.loads(self.ask(*args, "--format", "json"))

    def leader(self) -> str:
        return str(wait_for("there is a leader", lambda: self.fleet.status(self.running()[0])["leader"]))

    def create_token(self, name: str, role: str) -> str:
        token = self.ask("token", "create", "api", name, "--role", role).strip()
        # After a linearizable read, an agent has applied the token's entry.
        for agent in self.running():
            self.fleet.ask(agent, "tail", "--read", "linear", "--offset", "end")
        return token

    def create_topic(self) -> None:
        self.ask("topic", "create", TOPIC, "--shards", str(SHARDS))

    def shards(self, topic: str = TOPIC) -> list[Any]:
        return list(self.json("topic", "show", topic)["shards"])

    def environment(self, token: str | None = None) -> dict[str, str]:
        """Returns the environment of a driver or an example."""
        brokers = ",".join(f"127.0.0.1:{port}" for port in self.ports.values())
        inherited = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
        return {**inherited, "KAFKA_BROKERS": brokers, "KAFKA_CA": self.ca, "KAFKA_TOKEN": token or self.token}

    def librdkafka(self, token: str | None = None) -> dict[str, str]:
        """Returns the settings with which librdkafka connects."""
        return {
            "bootstrap.servers": self.environment()["KAFKA_BROKERS"],
            "security.protocol": "SASL_SSL",
            "ssl.ca.location": self.ca,
            "sasl.mechanism": "PLAIN",
            "sasl.username": "token",
            "sasl.password": token or self.token,
        }

    def tail(self, *args: str) -> list[Any]:
        return [json.loads(it) for it in self.ask("tail", *args, "--read", "linear", "--format", "json").splitlines()]

    def entries_on_disk(self, name: str, *options: str) -> list[Any]:
        """Returns the entries of one log of a stopped agent. The size of its files would grow only in large steps."""
        dump = ["log", "dump", "--entries", "--data", f"{self.fleet.home}/{name}", "--format", "json", *options]
        return [it for it in map(json.loads, self.fleet.quorate(*dump).splitlines()) if it["kind"] == "entry"]

    def stored(self) -> list[Record]:
        """Returns the records of the stream and the topic as `quorate tail` reads them, in each partition's order."""
        records = [Record(STREAM, 0, it["offset"], it["key"], it["value"]) for it in self.tail("--stream", STREAM)]
        for partition, shard in enumerate(self.shards()):
            for it in self.tail("--topic", TOPIC, "--shard", str(shard["shard"])):
                records.append(Record(TOPIC, partition, it["offset"], it["headers"]["kafka.key"], it["value"]))
        return records


@contextmanager
def three_agents(topics: str = "streams") -> Iterator[Cluster]:
    with Fleet() as fleet:
        yield Cluster(fleet, topics=topics)

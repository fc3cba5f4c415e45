"""Kafka Connect in distributed mode restores its connectors and their offsets from its compacted topics."""

import json
import os
import shutil
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from local_agents import free_port, wait_for

from .clients import JAVA, Process, expect_equal
from .cluster import Cluster, three_agents
from .compaction import compact, crash


class Worker:
    """A worker that creates all its topics, and the file that its sources read."""

    def __init__(self, cluster: Cluster) -> None:
        self.cluster, self.port = cluster, free_port()
        self.token = cluster.create_token("connect", "admin")
        self.directory = Path(cluster.fleet.home, "worker")
        self.input = Path(cluster.fleet.home, "input")
        self.input.touch()
        self.lines: list[str] = []
        self.start()

    def settings(self) -> dict[str, object]:
        login = "org.apache.kafka.common.security.plain.PlainLoginModule"
        security = {
            "security.protocol": "SASL_SSL",
            "ssl.truststore.type": "PEM",
            "ssl.truststore.location": self.cluster.ca,
            "sasl.mechanism": "PLAIN",
            "sasl.jaas.config": f'{login} required username="token" password="{self.token}";',
        }
        return {
            **{client + name: it for client in ("", "producer.", "consumer.") for name, it in security.items()},
            **{f"{it}.storage.topic": f"connect-{it}" for it in ("config", "offset", "status")},
            **{f"{it}.converter": "org.apache.kafka.connect.storage.StringConverter" for it in ("key", "value")},
            "bootstrap.servers": self.cluster.environment()["KAFKA_BROKERS"],
            "group.id": "connect",
            "listeners": f"http://127.0.0.1:{self.port}",
            "plugin.discovery": "service_load",
            "offset.flush.interval.ms": 1000,
            "consumer.session.timeout.ms": 10_000,
        }

    def start(self) -> None:
        self.directory.mkdir()
        properties = self.directory / "worker.properties"
        properties.write_text("".join(f"{name}={value}\n" for name, value in self.settings().items()))
        java = [*JAVA, "-Xmx512m", "-cp", f"{os.environ['CLASSPATH']}:{os.environ['CONNECT_CLASSPATH']}"]
        main = "org.apache.kafka.connect.cli.ConnectDistributed"
        command = ["env", "-C", str(self.directory), *java, main, str(properties)]
        self.process = Process(self.cluster.fleet, "connect", command, self.cluster.environment())
        self.request("GET", "/health")

    def request(self, method: str, path: str, body: object = None) -> Any:
        """Repeats a REST request until it succeeds, because a worker refuses requests while it starts or rebalances."""

        def attempt() -> bytes | None:
            self.process.lines()
            with closing(HTTPConnection("127.0.0.1", self.port, timeout=120)) as connection:
                try:
                    connection.connect()
                except ConnectionRefusedError:
                    return None
                content = None if body is None else json.dumps(body)
                connection.request(method, path, content, {"Content-Type": "application/json"})
                response = connection.getresponse()
                return (response.read() or b"null") if response.status < 300 else None

        return json.loads(wait_for(f"{method} {path} succeeds", attempt, 120))

    def source(self, topic: str) -> dict[str, str]:
        return {"connector.class": "FileStreamSource", "file": str(self.input), "topic": topic}

    def offsets(self, connector: str) -> list[Any]:
        return [it["offset"] for it in self.request("GET", f"/connectors/{connector}/offsets")["offsets"]]

    def wait_for_states(self, connector: str, *expected: str) -> None:
        """Waits until the connector and its tasks have these states."""

        def states() -> tuple[str, ...]:
            status = self.request("GET", f"/connectors/{connector}/status")
            return tuple(it["state"] for it in (status["connector"], *status["tasks"]))

        wait_for(f"{connector} has the states {expected}", lambda: states() == expected)

    def copy_lines(self) -> list[str]:
        """Appends lines to the input, and returns them once the source and the sink have committed them."""
        lines = [f"line {len(self.lines) + it}" for it in range(100)]
        self.lines += lines
        with self.input.open("a") as file:
            file.writelines(f"{it}\n" for it in lines)
        wait_for("the source commits", lambda: self.offsets("source") == [{"position": self.input.stat().st_size}])
        wait_for("the sink commits", lambda: self.offsets("sink") == [{"kafka_offset": len(self.lines)}])
        return lines

    def output(self) -> list[str]:
        return (self.directory / "output").read_text().splitlines()

    def state(self) -> list[object]:
        """Returns the configuration, tasks and offsets of each connector."""
        names = sorted(self.request("GET", "/connectors"))
        return [
            self.request("GET", f"/connectors/{it}/{part}") for it in names for part in ("config", "tasks", "offsets")
        ]


def check() -> None:
    with three_agents("own") as cluster:
        worker = Worker(cluster)
        sink = {"connector.class": "FileStreamSink", "file": "output", "topics": "lines"}
        for name, config in {"source": worker.source("lines"), "sink": sink, "deleted": worker.source("other")}.items():
            worker.request("PUT", f"/connectors/{name}/config", config)
        worker.request("PATCH", "/connectors/source/config", {"batch.size": "5000"})
        worker.copy_lines()
        wait_for("the second source commits", lambda: worker.offsets("deleted"))
        worker.request("PUT", "/connectors/deleted/stop")
        worker.wait_for_states("deleted", "STOPPED")
        worker.request("DELETE", "/connectors/deleted/offsets")
        worker.request("DELETE", "/connectors/deleted")
        for _ in range(3):
            worker.copy_lines()
        expect_equal("the output", worker.output(), worker.lines)
        state = worker.state()
        for topic in ("connect-offset", "connect-config", "connect-status"):
            compact(cluster, topic)

        crash(cluster, worker.process)
        shutil.rmtree(worker.directory)
        worker.start()
        expect_equal("the connectors", sorted(worker.request("GET", "/connectors")), ["sink", "source"])
        expect_equal("the restored state", worker.state(), state)
        lines = worker.copy_lines()
        expect_equal("the output after the restart", worker.output(), lines)
        # A connector inherits any offsets that are stored under its name.
        stopped = {"name": "deleted", "config": worker.source("other"), "initial_state": "STOPPED"}
        worker.request("POST", "/connectors", stopped)
        expect_equal("the deleted offsets", worker.offsets("deleted"), [])
        print("Connect resumed a source and a sink without duplicates, and did not restore a deleted connector")

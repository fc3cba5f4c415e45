"""Runs clients of both libraries, and collects their events.

One driver for each library runs its clients as threads, prints their events, and obeys the lines of its stdin:

| line                                       | what the client does                                                  |
|--------------------------------------------|-----------------------------------------------------------------------|
| produce CLIENT TOKEN PARTITIONS SETTING... | sends `records` numbered records to each partition every `period.ms`  |
| consume CLIENT TOKEN PARTITIONS SETTING... | joins a group, polls and commits every `period.ms`, fetches offsets   |
| probe CLIENT TOKEN PARTITIONS SETTING...   | reads until each partition has returned a record or an error          |
| hold CLIENT, resume CLIENT                 | a member stops polling and committing, as if it were busy; or goes on |
|                                            | a producer stops sending; or goes on                                  |
| pause CLIENT                               | librdkafka's member stops fetching until `resume`                     |
| once CLIENT                                | librdkafka's producer sends one more round of records, and holds      |
| stop CLIENT                                | waits for its reports or leaves its group, and ends                   |

PARTITIONS is a list of `TOPIC:PARTITION:OFFSET`, separated by commas. Only `probe` uses the offsets. With the
partition -1, a producer uses keys, and its library chooses the partitions.

With `invalid.every=N`, a producer gives every Nth record a reserved header, so that brokers refuse its batch. With
`idle.partitions=PARTITIONS`, each commit of a member also has the next of the `idle.offsets` for those partitions. The
member fetches them after each successful commit.
"""

import sys
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from local_agents import wait_for

from ..clients import DRIVERS, JAVA, Process
from .agents import Agents
from .events import Event, Partition

PATIENCE_SECONDS = 120
COMMANDS = {"confluent": [sys.executable, f"{DRIVERS}/history_confluent.py"], "java": [*JAVA, "HistoryJava"]}
# With these settings, clients leave an unresponsive broker within seconds.
CONNECTION = "socket.connection.setup.timeout.ms=2000 reconnect.backoff.max.ms=1000"
LIBRARIES = {
    "confluent": "topic.metadata.refresh.interval.ms=2000 metadata.max.age.ms=900000 socket.timeout.ms=4000",
    "java": "metadata.max.age.ms=2000 socket.connection.setup.timeout.max.ms=2000 request.timeout.ms=4000",
}


def listed(offsets: Mapping[Partition, int]) -> str:
    return ",".join(f"{topic}:{number}:{offset}" for (topic, number), offset in offsets.items())


class Recorder(ABC):
    def __init__(self, agents: Agents) -> None:
        self.agents = agents
        self.drivers = {it: Process(agents.fleet, it, line, agents.environment()) for it, line in COMMANDS.items()}
        self.parsed_bytes = dict.fromkeys(self.drivers, 0)
        self.history: list[Event] = []
        self.ended: set[str] = set()

    @abstractmethod
    def observe(self, it: Event) -> None:
        """Tracks the progress that a client's event shows."""

    def send(self, command: str, client: str, *args: str) -> None:
        self.drivers[client.split(".")[1]].send([" ".join([command, client, *args])])

    def launch(self, command: str, client: str, token: str, offsets: Mapping[Partition, int], settings: str) -> None:
        self.ended.discard(client)
        self.send(command, client, token, listed(offsets), CONNECTION, LIBRARIES[client.split(".")[1]], settings)

    def stop(self, clients: Sequence[str]) -> None:
        for it in clients:
            self.send("stop", it)
        self.wait_until_ended(clients)

    @contextmanager
    def holding(self, clients: Sequence[str]) -> Iterator[None]:
        for it in clients:
            self.send("hold", it)
        yield
        for it in clients:
            self.send("resume", it)

    def note(
        self, kind: str, partition: Partition = ("-", -1), offset: int = -1, value: str = "-", client: str = "-"
    ) -> None:
        now = time.monotonic()
        self.history.append(Event(now, now, client, kind, *partition, offset, value))

    def collect(self) -> None:
        """Adds the drivers' new events to the history."""
        for library, driver in self.drivers.items():
            with driver.output.open("rb") as output:
                output.seek(self.parsed_bytes[library])
                lines = output.read().split(b"\n")[:-1]
            for line in lines:
                self.parsed_bytes[library] += len(line) + 1
                self.history.append(it := Event.parse(line.decode()))
                self.observe(it)
                if it.kind in ("closed", "crashed"):
                    self.ended.add(it.client)

    def wait(self, what: str, missing: Callable[[], Sequence[object]]) -> None:
        def is_done() -> bool:
            self.collect()
            for it in self.drivers.values():
                if it.process.poll() is not None:
                    raise SystemExit(f"{it.name} exited with {it.process.returncode}")
            return not missing()

        try:
            wait_for(what, is_done, PATIENCE_SECONDS)
        except SystemExit as failure:
            raise SystemExit(f"{failure}; missing: {missing()}") from None

    def wait_until_ended(self, clients: Sequence[str]) -> None:
        self.wait("the clients end", lambda: [it for it in clients if it not in self.ended])

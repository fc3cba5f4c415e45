"""Producers, groups and readers of both libraries, for an admin and a team, on a stream and a topic.

One driver for each library runs its clients as threads, prints their events, and obeys the lines of its stdin:

| line                                       | what the client does                                                  |
|--------------------------------------------|-----------------------------------------------------------------------|
| produce CLIENT TOKEN PARTITIONS SETTING... | sends `records` numbered records to each partition every `period.ms`  |
| consume CLIENT TOKEN PARTITIONS SETTING... | joins a group, polls and commits every `period.ms`, fetches offsets   |
| probe CLIENT TOKEN PARTITIONS SETTING...   | reads until each partition has returned a record or an error          |
| hold CLIENT, resume CLIENT                 | a member stops polling and committing, as if it were busy; or goes on |
| stop CLIENT                                | waits for its reports or leaves its group, and ends                   |

PARTITIONS is a list of `TOPIC:PARTITION:OFFSET`, separated by commas. Only `probe` uses the offsets.
"""

import itertools
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager

from local_agents import wait_for

from ..clients import DRIVERS, JAVA, Process
from ..cluster import TOPIC
from .agents import SHARDS, Agents
from .events import SESSION_SECONDS, Event, Partition

STREAMS = {"admin": "orders", "team": "invoices"}
GROUP = "billing"
PATIENCE_SECONDS = 120
COMMANDS = {"confluent": [sys.executable, f"{DRIVERS}/history_confluent.py"], "java": [*JAVA, "HistoryJava"]}
# With these settings, clients leave an unresponsive broker within seconds.
CONNECTION = "socket.connection.setup.timeout.ms=2000 reconnect.backoff.max.ms=1000"
LIBRARIES = {
    "confluent": "topic.metadata.refresh.interval.ms=2000 metadata.max.age.ms=900000 socket.timeout.ms=4000",
    "java": "metadata.max.age.ms=2000 socket.connection.setup.timeout.max.ms=2000 request.timeout.ms=4000",
}
PRODUCERS = {
    # It never begins a new epoch. A batch has two records, because librdkafka counts offsets up from the first.
    "patient": "delivery.timeout.ms=600000 period.ms=500 records=2",
    # Its oldest request times out while later ones are in flight, and it resends those in a new epoch.
    # With fresher metadata, librdkafka would leave a paused broker before that.
    "hasty": "delivery.timeout.ms=4100 socket.timeout.ms=6000 period.ms=1000 records=1"
    " topic.metadata.refresh.interval.ms=15000",
}
# The short form must leave time to spare for an unoptimised program on a slow machine.
SHORT_PRODUCERS = ["admin.java.hasty", "team.confluent.hasty", "admin.confluent.patient"]
MEMBER = (
    f"group.id={GROUP} session.timeout.ms={SESSION_SECONDS * 1000} heartbeat.interval.ms=500"
    " max.poll.interval.ms=60000 enable.auto.commit=false auto.offset.reset=earliest"
)


def partitions(client: str) -> list[Partition]:
    """Returns the partitions of a client or an identity."""
    return [(STREAMS[client.split(".")[0]], 0), *((TOPIC, it) for it in range(SHARDS))]


class Workload:
    def __init__(self, agents: Agents, is_short: bool) -> None:
        self.agents = agents
        self.drivers = {it: Process(agents.fleet, it, line, agents.environment()) for it, line in COMMANDS.items()}
        self.parsed_bytes = dict.fromkeys(self.drivers, 0)
        self.history: list[Event] = []
        self.ended: set[str] = set()
        # By producer, when it sent its last acknowledged record. By identity, the offsets. By member, its share.
        self.sent: dict[tuple[str, Partition], float] = {}
        self.acked: dict[tuple[str, Partition], int] = {}
        self.committed: dict[tuple[str, Partition], int] = {}
        self.owned: dict[str, set[Partition]] = {}
        self.numbers = itertools.count(1)
        self.producers = [".".join(it) for it in itertools.product(STREAMS, COMMANDS, PRODUCERS)]
        if is_short:
            self.producers = SHORT_PRODUCERS
        self.member_settings = f"{MEMBER} period.ms={500 if is_short else 200}"
        self.members = [f"{identity}.{library}.member" for identity in STREAMS for library in COMMANDS]
        for it in self.producers:
            self.start("produce", it, f"enable.idempotence=true linger.ms=20 {PRODUCERS[it.split('.')[2]]}")
        for it in self.members:
            self.start("consume", it, self.member_settings)

    def send(self, command: str, client: str, *args: str) -> None:
        self.drivers[client.split(".")[1]].send([" ".join([command, client, *args])])

    def start(self, command: str, client: str, settings: str, offsets: Mapping[Partition, int] | None = None) -> None:
        identity, library, _ = client.split(".")
        listed = ",".join(f"{it[0]}:{it[1]}:{offsets[it] if offsets else 0}" for it in partitions(client))
        self.ended.discard(client)
        self.send(command, client, self.agents.tokens[identity], listed, CONNECTION, LIBRARIES[library], settings)

    def stop(self, clients: Sequence[str]) -> None:
        for it in clients:
            self.send("stop", it)
        self.wait_until_ended(clients)

    def restart(self, members: Sequence[str]) -> None:
        self.stop(members)
        for it in members:
            self.start("consume", it, self.member_settings)

    @contextmanager
    def holding(self, members: Sequence[str]) -> Iterator[None]:
        for it in members:
            self.send("hold", it)
        yield
        for it in members:
            self.send("resume", it)

    def probe(self, identity: str, offsets: Mapping[Partition, int]) -> list[str]:
        """Starts a reader of each library at these offsets, and returns their names."""
        readers = [f"{identity}.{library}.reader{next(self.numbers)}" for library in COMMANDS]
        for reader in readers:
            for partition, offset in offsets.items():
                self.note("seek", partition, offset, client=reader)
            self.start("probe", reader, "enable.auto.commit=false max.partition.fetch.bytes=1000", offsets)
        return readers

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
                key = it.identity, it.partition
                if it.kind == "acked":
                    self.sent[it.client, it.partition] = it.began
                    self.acked[key] = max(self.acked.get(key, 0), it.offset)
                elif it.kind == "committed":
                    self.committed[key] = max(self.committed.get(key, 0), it.offset)
                elif it.kind == "assigned":
                    self.owned.setdefault(it.client, set()).add(it.partition)
                elif it.kind == "revoked":
                    self.owned.setdefault(it.client, set()).discard(it.partition)
                elif it.kind in ("closed", "crashed"):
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

    def wait_for_commits(self) -> None:
        due = dict(self.acked)
        self.wait("the groups commit", lambda: [it for it in due if self.committed.get(it, 0) <= due[it]])

    def wait_for_progress(self) -> None:
        """Waits until every producer has written a new record to every partition, and its group has committed it."""
        now, due = time.monotonic(), [(client, it) for client in self.producers for it in partitions(client)]
        # The analysis reports the clients that have crashed.
        self.wait("all write", lambda: [it for it in due if self.sent.get(it, 0) < now and it[0] not in self.ended])
        self.wait("all own", lambda: [it for it in self.members if not self.owned.get(it) and it not in self.ended])
        self.wait_for_commits()

    def logs(self) -> dict[int, list[Partition]]:
        """Returns the partitions in each log, by shard number."""
        shards = {shard: [(TOPIC, it)] for it, shard in enumerate(self.agents.shard_numbers)}
        return {0: [(it, 0) for it in STREAMS.values()], **shards}

    def note_stored(self) -> None:
        for shard, own in self.logs().items():
            for it in self.agents.tail("--shard", str(shard)):
                partition = own[0] if shard else (it["stream"].removeprefix("team/"), 0)
                # The main log also has the state of the groups.
                if partition in own:
                    self.note("stored", partition, it["offset"], it["value"])

    def finish(self) -> None:
        self.stop(self.producers)
        self.wait_for_commits()
        self.stop(self.members)

"""Producers, groups and readers of both libraries, for an admin and a team, on a stream and a topic."""

import itertools
import time
from collections.abc import Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

from ..cluster import TOPIC
from .agents import SHARDS, Agents
from .events import IDLE, IDLE_OFFSET_MIN, PLAIN, RETRYING, SESSION_SECONDS, Event, Partition, is_idempotent
from .recorder import COMMANDS, Recorder, listed

STREAMS = {"admin": "orders", "team": "invoices"}
GROUP = "billing"
PRODUCERS = {
    # It never begins a new epoch. A batch has two records, because librdkafka counts offsets up from the first.
    "patient": "delivery.timeout.ms=600000 period.ms=500 records=2",
    # Its oldest request times out while later ones are in flight, and it resends those in a new epoch.
    # With fresher metadata, librdkafka would leave a paused broker before that.
    "hasty": "delivery.timeout.ms=4100 socket.timeout.ms=6000 period.ms=1000 records=1"
    " topic.metadata.refresh.interval.ms=15000",
}
BATCH_RECORDS_MAX = 2
# Without idempotence, each round has three batches for each partition, so that they wait for each other at the agent.
SMALL_BATCHES = {
    "confluent": f"batch.num.messages={BATCH_RECORDS_MAX} records={2 * BATCH_RECORDS_MAX + 1}",
    "java": "batch.size=0 records=3",
}
PLAIN_PRODUCERS = {
    f"admin.confluent.{PLAIN}": "retries=0 delivery.timeout.ms=6000",
    f"team.java.{PLAIN}": "retries=0 delivery.timeout.ms=6000",
    f"team.confluent.{RETRYING}": "",
}
# The short form must leave time to spare for an unoptimised program on a slow machine.
SHORT_PRODUCERS = ["admin.java.hasty", "team.confluent.hasty", "admin.confluent.patient", f"admin.confluent.{PLAIN}"]
MEMBER = (
    f"group.id={GROUP} session.timeout.ms={SESSION_SECONDS * 1000} heartbeat.interval.ms=500"
    " max.poll.interval.ms=60000 enable.auto.commit=false auto.offset.reset=earliest"
)
# A member repeats an offset, rewinds for one commit, returns, and advances.
IDLE_OFFSETS = [IDLE_OFFSET_MIN + base + it for base in range(0, 100, 10) for it in [*[5] * 6, 0, *[5] * 5]]


def partitions(client: str) -> list[Partition]:
    """Returns the partitions of a client or an identity."""
    return [(STREAMS[client.split(".")[0]], 0), *((TOPIC, it) for it in range(SHARDS))]


def idle_partitions(member: str) -> list[Partition]:
    """Returns a stream and a partition of a topic that no other member of the group uses."""
    library = member.split(".")[1]
    return [(f"{IDLE}-{library}", 0), (IDLE, list(COMMANDS).index(library))]


class Workload(Recorder):
    def __init__(self, agents: Agents, is_short: bool) -> None:
        super().__init__(agents)
        if agents.topics == "own":
            # In this mode, a stream exists only once it has had a record.
            for stream in (STREAMS["admin"], *(f"{IDLE}-{it}" for it in COMMANDS)):
                agents.ask("append", "native:0", "--stream", stream)
        agents.ask("topic", "create", IDLE, "--shards", str(len(COMMANDS)))
        self.idle_shards: list[int] = [it["shard"] for it in agents.shards(IDLE)]
        # By producer, when it sent its last acknowledged record. By identity, the offsets. By member, its share.
        self.sent: dict[tuple[str, Partition], float] = {}
        self.acked: dict[tuple[str, Partition], int] = {}
        self.committed: dict[tuple[str, Partition], int] = {}
        self.owned: dict[str, set[Partition]] = {}
        self.numbers = itertools.count(1)
        self.producers = [".".join(it) for it in itertools.product(STREAMS, COMMANDS, PRODUCERS)]
        self.producers += PLAIN_PRODUCERS
        if is_short:
            self.producers = SHORT_PRODUCERS
        self.member_settings = f"{MEMBER} period.ms={500 if is_short else 200}"
        self.members = [f"{identity}.{library}.member" for identity in STREAMS for library in COMMANDS]
        for it in self.producers:
            self.start_producer(it)
        for it in self.members:
            self.start_member(it)

    def start(self, command: str, client: str, settings: str, offsets: Mapping[Partition, int] | None = None) -> None:
        token = self.agents.tokens[client.split(".")[0]]
        self.launch(command, client, token, offsets or dict.fromkeys(partitions(client), 0), settings)

    def start_producer(self, client: str) -> None:
        _, library, role = client.split(".")
        if is_idempotent(client):
            settings = f"enable.idempotence=true linger.ms=20 {PRODUCERS[role]}"
        else:
            settings = "enable.idempotence=false period.ms=1000 invalid.every=23"
            settings += f" {SMALL_BATCHES[library]} {PLAIN_PRODUCERS[client]}"
        self.start("produce", client, settings)

    def start_member(self, client: str) -> None:
        idle = listed(dict.fromkeys(idle_partitions(client), 0))
        offsets = ",".join(map(str, IDLE_OFFSETS))
        self.start("consume", client, f"{self.member_settings} idle.partitions={idle} idle.offsets={offsets}")

    def seek(self, identity: str, partition: Partition) -> None:
        """Moves a group to the start of an idle partition."""
        topic, number = partition
        prefix = "" if identity == "admin" else f"{identity}/"
        if topic == IDLE:
            consumer = [f"{prefix}{GROUP}", "start", "--shard", str(self.idle_shards[number])]
        else:
            consumer = [f"{prefix}{GROUP}:{prefix}{topic}", "start"]
        began = time.monotonic()
        self.agents.ask("consumer", "seek", *consumer, "--yes")
        self.history.append(Event(began, time.monotonic(), f"{identity}.native.operator", "moved", *partition))

    @contextmanager
    def seeking(self) -> Iterator[None]:
        """Moves the groups in their idle partitions during the block, while the members keep committing.

        The block must have no fault. A seek that fails could take effect at any later time.
        """
        due = [(member.split(".")[0], it) for member in self.members for it in idle_partitions(member)]
        with ThreadPoolExecutor(2) as pool:
            seeks = [pool.submit(self.seek, *it) for it in due if it in self.committed]
            yield
        for it in seeks:
            it.result()

    def restart(self, members: Sequence[str]) -> None:
        self.stop(members)
        for it in members:
            self.start_member(it)

    def probe(self, identity: str, offsets: Mapping[Partition, int]) -> list[str]:
        """Starts a reader of each library at these offsets, and returns their names."""
        readers = [f"{identity}.{library}.reader{next(self.numbers)}" for library in COMMANDS]
        for reader in readers:
            for partition, offset in offsets.items():
                self.note("seek", partition, offset, client=reader)
            self.start("probe", reader, "enable.auto.commit=false max.partition.fetch.bytes=1000", offsets)
        return readers

    def observe(self, it: Event) -> None:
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
            records: dict[Partition, list[Any]] = {it: [] for it in own}
            for it in self.agents.tail("--shard", str(shard)):
                partition = own[0] if shard else (it["stream"].removeprefix("team/"), 0)
                # The main log also has the state of the groups.
                if partition in own:
                    self.note("stored", partition, it["offset"], it["value"])
                    records[partition].append(it)
            for partition, stored in records.items():
                self.note_joined(partition, stored)

    def note_joined(self, partition: Partition, records: list[Any]) -> None:
        """Finds the appends with more records than a batch can have. The records of an append have the same time."""
        for (producer, _), run in itertools.groupby(records, lambda it: (it["value"].split(":")[0], it["time"])):
            offsets = [it["offset"] for it in run]
            if not is_idempotent(producer) and len(offsets) > BATCH_RECORDS_MAX:
                self.note("joined", partition, offsets[-1], client=producer)

    def finish(self) -> None:
        self.stop(self.producers)
        self.wait_for_commits()
        self.stop(self.members)

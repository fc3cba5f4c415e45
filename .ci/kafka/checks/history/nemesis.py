"""The faults. Each one sets up the race in which it can do harm, instead of waiting for chance."""

import itertools
import random
import signal
import time
from collections.abc import Callable
from contextlib import nullcontext

from local_agents import wait_for

from ..cluster import TOPIC
from .analysis import DELAY_SECONDS, select
from .events import EARLIEST, Event
from .recorder import COMMANDS
from .recreation import Recreation
from .workload import GROUP, STREAMS, Workload, partitions

GROUPS = [GROUP, f"team/{GROUP}"]
# During all other faults, an admin deletes and creates a topic.
EXCLUSIVE = ["recreate", "trim"]


class Nemesis:
    def __init__(self, load: Workload, seed: int, is_short: bool) -> None:
        self.load, self.agents, self.fleet = load, load.agents, load.agents.fleet
        self.random, self.is_short = random.Random(seed), is_short
        self.recreation: Recreation | None = None
        self.faults: dict[str, Callable[[], None]] = {
            "recreate": self.recreate,
            "trim": self.trim,
            "drain": lambda: self.drain(self.coordinator()),
            "stall": lambda: self.pause(self.coordinator(), 0),
            "pause": lambda: self.pause(self.coordinator(), 30),
            "majority": self.kill_majority,
            "kill": lambda: self.kill(self.coordinator()),
            "partition": lambda: self.partition(self.coordinator()),
            "rebalance": self.rebalance,
            "kill-leader": lambda: self.kill(self.agents.leader()),
            "pause-leader": lambda: self.pause(self.agents.leader(), 30),
            "split": lambda: self.partition(*{self.agents.leader(), self.random.choice(self.agents.running())}),
        }

    def inject(self, fault: str) -> None:
        began = time.monotonic()
        with self.recreation.repeating() if self.recreation and fault not in EXCLUSIVE else nullcontext():
            self.faults[fault]()
            self.agents.wait_until_replicated()
        self.agents.spread_leaders()
        with self.load.seeking():
            self.load.wait_for_progress()
        print(f"  recovered after {time.monotonic() - began:.0f} s", flush=True)

    def announce(self, *words: str) -> None:
        self.load.note("fault", value=" ".join(words))
        print(time.strftime("%T", time.gmtime()), f"({time.monotonic():.1f})", *words, flush=True)

    def coordinator(self) -> str:
        return self.agents.coordinator(self.random.choice(GROUPS))

    def one_member_of_each_group(self) -> list[str]:
        return [f"{it}.{self.random.choice(list(COMMANDS))}.member" for it in STREAMS]

    def recreate(self) -> None:
        if self.recreation is None:
            raise SystemExit("the fault recreate is not available with --short")
        self.announce("recreate")
        self.recreation.replace_slowly()

    def rebalance(self) -> None:
        members = self.one_member_of_each_group()
        self.announce("restart", *members)
        self.load.restart(members)

    def crash(self, name: str) -> None:
        """Kills an agent that has stored several batches of each producer without answering."""
        with self.agents.muted(name):
            time.sleep(1.5)
            self.fleet.kill(name)

    def kill(self, name: str) -> None:
        self.announce("kill", name)
        self.crash(name)
        self.load.wait_for_progress()
        self.agents.start(name)

    def pause(self, name: str, seconds_min: int) -> None:
        """Freezes an agent with appends and commits in progress, and wakes it once the clients have moved on."""
        self.announce("pause", name)
        # The agent can still confirm its locks in the main log, so it accepts commits, which then wait for a shard.
        leader = self.agents.leader()
        others = [it for it in self.agents.ports if it not in (name, leader)]
        with self.agents.separated([name], self.random.sample(others, 2) if name == leader else others):
            time.sleep(0.7)
            self.fleet.signal(name, signal.SIGSTOP)
        try:
            time.sleep(seconds_min)
            self.load.wait_for_progress()
            # A new commit would overwrite a stale one before a member has seen it.
            with self.load.holding(self.load.members):
                time.sleep(0.5)
                self.fleet.signal(name, signal.SIGCONT)
                time.sleep(2 if self.is_short else 6)
        finally:
            self.fleet.signal(name, signal.SIGCONT)

    def partition(self, *names: str) -> None:
        self.announce("cut off", *names)
        with self.agents.separated(names, set(self.agents.ports) - set(names)):
            time.sleep(self.random.uniform(5, 20))
        with self.load.holding(self.load.members):
            time.sleep(4)

    def drain(self, name: str) -> None:
        """Moves a group to another coordinator while one member is too busy to join again."""
        self.announce("drain", name)
        with self.load.holding(self.one_member_of_each_group()):
            self.agents.ask("drain", name, "--when-safe")
            time.sleep(4 if self.is_short else 8)
        self.agents.ask("drain", "--undo", name)

    def kill_majority(self) -> None:
        """Kills two agents that leave as few shards as possible, but at least one, without a majority."""
        voters = [set(it["voters"]) for it in self.agents.shards()]
        pairs = list(itertools.combinations(self.agents.ports, 2))
        self.random.shuffle(pairs)
        losses = {pair: [number for number, it in enumerate(voters) if it.issuperset(pair)] for pair in pairs}
        pair = min((it for it in pairs if losses[it]), key=lambda it: len(losses[it]))
        self.announce("kill", *pair, f"and so the partitions {losses[pair]}")
        self.crash(pair[0])
        self.fleet.kill(pair[1])
        dead = {(TOPIC, it) for it in losses[pair]}
        healthy = {it for identity in STREAMS for it in partitions(identity)} - dead
        # Elections, and requests from before the shard lost its leader, cause delays in Kafka too.
        killed, sent = time.monotonic(), self.load.sent
        due = [it for it in sent if it[0].endswith(".patient") and it[1] in healthy and it[0] not in self.load.ended]
        self.load.wait("healthy partitions are written", lambda: [it for it in due if sent[it] < killed])
        began = time.monotonic()
        time.sleep(8 if self.is_short else 15)
        self.load.history += [Event(began, time.monotonic(), "-", "healthy", *it) for it in healthy]
        time.sleep(max(DELAY_SECONDS.values()))
        for it in pair:
            self.agents.start(it)

    def trim(self) -> None:
        """Deletes the records that both groups have committed."""
        self.announce("trim")
        self.load.note_stored()
        for shard, own in self.load.logs().items():
            first = min(offset for (_, it), offset in self.load.committed.items() if it in own)
            if shard == 0 and self.recreation:
                first = min(first, self.recreation.main_log_needed_from)
            for it in own:
                self.load.note("trimmed", it, first)
            self.agents.ask("log", "trim", "--shard", str(shard), "--before", str(first), "--yes")
        self.probe_trims()

    def probe_trims(self) -> None:
        """Reads from each partition's last deleted record, from the offset after it, and from the earliest one."""
        first = {it.partition: it.offset for it in select(self.load.history, "trimmed")}
        deleted = [it for it in select(self.load.history, "stored") if it.offset < first.get(it.partition, 0)]
        for identity in STREAMS:
            last = dict.fromkeys(partitions(identity), 0)
            for it in deleted:
                if it.partition in last and it.is_visible_to(identity):
                    last[it.partition] = max(last[it.partition], it.offset)
            for offsets in (last, {it: offset + 1 for it, offset in last.items()}, dict.fromkeys(last, EARLIEST)):
                self.load.wait_until_ended(self.load.probe(identity, offsets))

    def upgrade(self, program: str) -> None:
        """Restarts one agent at a time with `program`, as the manual says, and waits for its feature level."""
        before = self.agents.json("autopilot", "state")["feature_level"]
        self.fleet.program = program
        for name in self.random.sample(list(self.agents.ports), len(self.agents.ports)):
            self.announce("upgrade", name)
            self.agents.ask("drain", name, "--when-safe")
            self.fleet.signal(name, signal.SIGTERM)
            self.fleet.started[name].wait(60)
            self.agents.start(name)
            self.agents.ask("drain", "--undo", name)
            self.agents.wait_until_replicated()
            with self.load.seeking():
                self.load.wait_for_progress()
        level = self.agents.json("status")["feature_level_supported"]
        wait_for(f"the level is {level}", lambda: self.agents.json("autopilot", "state")["feature_level"] == level)
        self.load.wait_for_progress()
        print(f"the feature level went from {before} to {level} under load")

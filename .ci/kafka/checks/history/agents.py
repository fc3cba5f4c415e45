"""Five agents, so that a shard can lose its majority while the main log keeps its own."""

import subprocess
from collections.abc import Iterable, Iterator
from contextlib import AbstractContextManager, contextmanager
from pathlib import Path

from local_agents import Fleet, wait_for

from ..cluster import TOPIC, Cluster

SHARDS = 5


@contextmanager
def dropping(*matches: str) -> Iterator[None]:
    """Drops the matching packets during the block."""
    rules = ["add table ip faults", "add chain ip faults input { type filter hook input priority 0; }"]
    rules += [f"add rule ip faults input {it} drop" for it in matches]
    subprocess.run(["nft", "; ".join(rules)], check=True)
    try:
        yield
    finally:
        subprocess.run(["nft", "delete table ip faults"], check=True)


class Agents(Cluster):
    def __init__(self, fleet: Fleet, topics: str) -> None:
        super().__init__(fleet, voters=5, topics=topics)
        self.tokens = {"admin": self.create_token("ops", "admin"), "team": self.create_token("team/app", "append")}
        self.ask("topic", "create", TOPIC, "--shards", str(SHARDS))
        self.shard_numbers: list[int] = [it["shard"] for it in self.shards()]

    def start(self, name: str) -> None:
        # An ephemeral port could go to a client while the agent is down.
        self.ports[name] = 9090 + int(name[1:])
        if Path(self.fleet.home, f"{name}.log").exists():
            with Path(self.fleet.home, f"{name}.earlier.log").open("a") as earlier:
                earlier.write(self.fleet.log(name))
        super().start(name)

    def restart_all(self) -> None:
        """Kills all agents, and starts them again from their disks."""
        for name in self.ports:
            self.fleet.kill(name)
        for name in self.ports:
            self.start(name)
        self.wait_until_replicated()

    def wait_until_replicated(self) -> None:
        self.wait_until_healthy()
        wait_for("every shard tolerates a failure", lambda: all(it["tolerates"] for it in self.shards()))

    def spread_leaders(self) -> None:
        """Asks each shard's preferred leader to take over, so that every agent has producers."""
        for it in self.shards():
            if it["leader"] != (preferred := it["target"][0]):
                self.fleet.ask(preferred, "transfer", preferred, "--shard", str(it["shard"]), check=False)

    def coordinator(self, group: str) -> str:
        locks = wait_for(f"{group} has a coordinator", lambda: self.json("locks", group, "--store", "kafka")["locks"])
        return str(locks[0]["value"])

    def separated(self, some: Iterable[str], others: Iterable[str]) -> AbstractContextManager[None]:
        """Cuts the links between two sets of agents. Kafka's clients reach both."""
        a, b = ("{" + ",".join(self.fleet.address(it).split(":")[1] for it in side) + "}" for side in (some, others))
        return dropping(f"udp sport {a} udp dport {b}", f"udp sport {b} udp dport {a}")

    def muted(self, name: str) -> AbstractContextManager[None]:
        """Drops the agent's responses to Kafka's clients, but not TCP's acknowledgements of their requests."""
        return dropping(f"tcp sport {self.ports[name]} tcp flags & psh == psh")

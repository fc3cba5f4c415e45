"""Clusters of Quorate and of Consul. Their fixed ports need a network namespace."""

import json
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from local_agents import Fleet, wait_for

from . import tools
from .endpoint import Endpoint

# The distance from an agent's Consul port to its DNS port.
DNS_OFFSET = 50


class Quorate:
    """The agents `n1`, `n2` and so on, whose default token is an admin's."""

    def __init__(self, fleet: Fleet, size: int = 3, has_port: bool = True) -> None:
        self.fleet = fleet
        self.agents = {f"n{number}": Endpoint(8500 + number) for number in range(1, size + 1)}
        self.token_file = Path(fleet.home, "token")
        # Only a running cluster can create the token, so the first agent starts twice.
        fleet.agent("n1")
        fleet.ask("n1", "members", "--wait", "leader", "--timeout", "60s")
        self.token_file.touch(0o600)
        self.token_file.write_text(fleet.ask("n1", "token", "create", "api", "tools", "--role", "admin"))
        self.stop("n1")
        for name in self.agents:
            if has_port:
                self.start(name)
            else:
                fleet.agent(name)
        self.wait_until_healthy()
        if has_port:
            wait_for("the ports serve", lambda: all(it.serves("catalog/nodes") for it in self.agents.values()))

    def start(self, name: str) -> None:
        port = str(self.agents[name].port)
        dns = f"127.0.0.1:{self.agents[name].port + DNS_OFFSET}"
        self.fleet.agent(name, "--consul", port, "--consul-token-file", str(self.token_file), "--dns", dns)

    def stop(self, name: str) -> None:
        self.fleet.started[name].terminate()
        self.fleet.started[name].wait(60)
        del self.fleet.started[name]

    def kill(self, name: str) -> None:
        self.fleet.kill(name)

    def wait_until_healthy(self) -> None:
        condition = f"leader,alive={len(self.agents)},voters={len(self.agents)}"
        for name in self.agents:
            self.fleet.ask(name, "members", "--wait", condition, "--timeout", "90s")

    def elect(self, name: str) -> None:
        def leads() -> bool:
            self.fleet.ask(name, "transfer", name, check=False)
            return bool(self.fleet.status(name)["leader"] == name)

        wait_for(f"{name} leads", leads)

    @contextmanager
    def cut_off(self, *names: str) -> Iterator[None]:
        """Cuts each of these agents off from all other agents. Its Consul port stays reachable."""
        ports = ",".join(self.fleet.address(it).split(":")[1] for it in names)
        rules = ["add table ip faults", "add chain ip faults input { type filter hook input priority 0; }"]
        rules += [f"add rule ip faults input udp {end} {{ {ports} }} drop" for end in ("sport", "dport")]
        subprocess.run(["nft", "; ".join(rules)], check=True)
        try:
            yield
        finally:
            subprocess.run(["nft", "delete table ip faults"], check=True)


class Consul:
    """The servers `n1`, `n2` and so on, with their data on disk."""

    def __init__(self, fleet: Fleet, size: int = 3) -> None:
        self.fleet = fleet
        self.agents = {f"n{number}": Endpoint(8600 + number) for number in range(1, size + 1)}
        for name in self.agents:
            self.start(name)
        wait_for("Consul's agents are in its catalog", lambda: all(map(self.is_registered, self.agents)))

    def start(self, name: str) -> None:
        port = self.agents[name].port
        settings = {
            "node_name": name,
            "server": True,
            "bootstrap_expect": len(self.agents),
            "data_dir": f"{self.fleet.home}/consul-{name}",
            "bind_addr": "127.0.0.1",
            "ports": {"http": port, "server": port + 10, "serf_lan": port + 20, "serf_wan": -1, "dns": -1},
            "retry_join": [f"127.0.0.1:{it.port + 20}" for it in self.agents.values() if it.port != port],
            "retry_interval": "1s",
            "performance": {"raft_multiplier": 1},
            "limits": {"http_max_conns_per_client": 10_000},
            # By default, a check's new output reaches the catalog only after minutes.
            "check_update_interval": "0s",
            "disable_update_check": True,
        }
        file = Path(self.fleet.home, f"consul-{name}.json")
        file.write_text(json.dumps(settings))
        self.fleet.run(f"consul-{name}", [tools.find("consul"), "agent", f"-config-file={file}"])

    def is_registered(self, name: str) -> bool:
        answer = self.agents[name].send("GET", f"catalog/node/{name}")
        return bool(answer.status == 200 and answer.body and answer.body["Node"]["TaggedAddresses"])

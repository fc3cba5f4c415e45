"""A rolling upgrade from the latest release, with services that were added at run time."""

import json
import subprocess
import threading
from functools import partial

from local_agents import Fleet, wait_for

from . import tools
from .backend import Backend
from .cluster import Quorate
from .endpoint import Endpoint
from .expect import equal, eventually, repeating, step

# The state of each instance, by its agent and name.
Listing = dict[tuple[str, str], str]
REGISTRATION = {"ID": "Api_1", "Name": "api", "Port": 9000, "Tags": ["urlprefix-/api", "version=2"]}


def listing(fleet: Fleet, agent: str) -> Listing | None:
    """Returns what the released command line lists, or None if the command fails."""
    connection = ["--addr", fleet.address(agent), "--certs", f"{fleet.home}/pki/admin"]
    command = [tools.find("released"), *connection, "services", "--all", "--format", "json"]
    ended = subprocess.run(command, env=fleet.environment, stdout=subprocess.PIPE)
    if ended.returncode:
        return None
    return {(it["agent"], it["name"]): it["state"] for it in json.loads(ended.stdout)["services"]}


class Observer:
    """Checks that the running agents list each other's services."""

    def __init__(self, cluster: Quorate, expected: Listing) -> None:
        self.cluster = cluster
        self.expected = expected
        self.restarting: str | None = None
        self.lock = threading.Lock()
        self.samples = 0

    def exempt(self, agent: str | None) -> None:
        with self.lock:
            self.restarting = agent

    def sample(self) -> None:
        with self.lock:
            expected = {key: state for key, state in self.expected.items() if key[0] != self.restarting}
            for agent in self.cluster.agents:
                if agent != self.restarting:
                    actual = listing(self.cluster.fleet, agent) or {}
                    what = f"the services at {agent} (restarting: {self.restarting})"
                    equal(what, {key: actual.get(key) for key in expected}, expected)
                    self.samples += 1


def wait_until_listed(cluster: Quorate, expected: Listing) -> None:
    for agent in cluster.agents:
        eventually(f"the services at {agent}", partial(listing, cluster.fleet, agent), expected)


def check_reads(agent: Endpoint) -> None:
    wait_for("the port serves", lambda: agent.serves("catalog/services"))
    web = [it["Service"] for it in agent.get("health/service/web?passing")]
    equal("native tags", [(it["Tags"], it["Meta"]) for it in web], [(["role=main"], {"role": "main"})] * 3)
    equal("instances in maintenance", len(agent.get("health/service/db")), 3)
    equal("passing instances in maintenance", agent.get("health/service/db?passing"), [])


def register(agent: Endpoint) -> None:
    eventually("the status", lambda: agent.send("PUT", "agent/service/register", REGISTRATION).status, 200)


def check() -> None:
    with Fleet() as fleet:
        program = fleet.program
        fleet.program = tools.find("released")
        cluster = Quorate(fleet, has_port=False)
        expected: Listing = {}
        for name, agent in cluster.agents.items():
            port = Backend(name, agent).port
            fleet.ask(name, "service", "add", "web", f":{port}/health", "--tag", "role=main")
            fleet.ask(name, "service", "add", "db", f":{port}")
            fleet.ask(name, "service", "maintenance", "db", "--reason", "repair")
            expected |= {(name, "web"): "healthy", (name, "db"): "failing"}
        wait_until_listed(cluster, expected)
        fleet.program = program
        observer = Observer(cluster, expected)
        with repeating(observer.sample, 0.2):
            for name, agent in cluster.agents.items():
                with step(f"upgrading {name}"):
                    observer.exempt(name)
                    cluster.stop(name)
                    cluster.start(name)
                    wait_until_listed(cluster, expected)
                    observer.exempt(None)
                    cluster.wait_until_healthy()
                    check_reads(agent)
                with step(f"registering at {name}"):
                    register(agent)
                    expected = expected | {(name, "api"): "healthy"}
                    wait_until_listed(cluster, expected)
            for agent in cluster.agents.values():
                check_reads(agent)
        print(f"{observer.samples} listings had every service of the running agents")

"""Traefik routes requests to services, also while its agent has no leader."""

import time
from functools import partial
from pathlib import Path
from threading import Lock

from local_agents import Fleet

from . import changes, outages, tools
from .backend import Backend
from .cluster import Quorate
from .endpoint import Endpoint
from .expect import eventually, step

CONFIGURATION = """
global:
  checkNewVersion: false
  sendAnonymousUsage: false
entryPoints:
  web:
    address: {address}
providers:
  providersThrottleDuration: 100ms
  consulCatalog:
    endpoint:
      address: {agent}
    exposedByDefault: false
    refreshInterval: 500ms
    {option}
"""
VARIANTS = {"traefik": "", "traefik-stale": "stale: true", "traefik-watch": "watch: true"}
# Two rounds over six backends reach each one, even if a reload restarts the round robin.
REQUESTS = 12
MOVE_SECONDS_MAX = 5


def responders(proxy: Endpoint, lock: Lock, route: str) -> set[str]:
    """Returns the ids of the backends that respond, and the errors. A route that does not exist has neither."""
    # Concurrent callers would each see only a part of the round robin.
    with lock:
        answers = [proxy.send("GET", route) for _ in range(REQUESTS)]
    if all(it.status == 404 for it in answers):
        return set()
    return {it.body if it.status == 200 else f"status {it.status}" for it in answers}


def follow_move(cluster: Quorate, views: dict[str, changes.View]) -> None:
    """Registers an instance again at another port. Its old port still answers, so only the catalog shows the move."""
    old, new = (Backend("mover", cluster.agents["n2"]) for _ in range(2))
    old.body, new.body = "old", "new"
    for backend, timeout in ((old, 90), (new, MOVE_SECONDS_MAX)):
        with step(f"an instance at its {backend.body} port"):
            backend.register("mover")
            deadline = time.monotonic() + timeout
            for name, view in views.items():
                eventually(f"the port in {name}", partial(view, "mover"), {backend.body}, deadline - time.monotonic())
    new.deregister()


def check() -> None:
    with Fleet() as fleet:
        cluster = Quorate(fleet)
        agent = cluster.agents["n1"].address
        views: dict[str, changes.View] = {}
        for port, (name, option) in enumerate(VARIANTS.items(), 8001):
            proxy = Endpoint(port, "/")
            file = Path(fleet.home, f"{name}.yml")
            file.write_text(CONFIGURATION.format(address=proxy.address, agent=agent, option=option))
            fleet.run(name, [tools.find("traefik"), f"--configFile={file}"])
            views[name] = partial(responders, proxy, Lock())
        follow_move(cluster, views)
        changes.follow(cluster, views)
        outages.check(cluster, views)

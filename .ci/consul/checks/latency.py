"""The time from a failed check to a watcher at another agent, in Quorate and in Consul."""

import itertools
import random
import statistics
import time

from local_agents import Fleet, wait_for

from .cluster import Consul, Quorate
from .endpoint import BlockedQuery, Endpoint
from .expect import equal

ROUNDS = 5


def measure(owner: Endpoint, watcher: Endpoint) -> float:
    """Returns the milliseconds for one failure."""
    name = f"web-{owner.port}"
    path = f"health/service/{name}?passing"
    owner.put("agent/service/register", {"Name": name, "Port": 8080, "Check": {"TTL": "1h"}})
    owner.put(f"agent/check/pass/service:{name}")
    wait_for("the instance passes", lambda: watcher.get(path))
    query = BlockedQuery(watcher, path)
    # A random pause avoids a fixed phase relative to the gossip timers.
    time.sleep(random.uniform(0.2, 0.4))
    began = time.monotonic()
    owner.put(f"agent/check/fail/service:{name}")
    equal("passing instances after the failure", query.answer().body, [])
    return (time.monotonic() - began) * 1000


def check() -> None:
    with Fleet() as fleet:
        clusters = {"Quorate": Quorate(fleet).agents, "Consul": Consul(fleet).agents}
        samples: dict[str, list[float]] = {name: [] for name in clusters}
        # All pairs are measured, because the time can depend on which agent leads.
        for owner, watcher in list(itertools.permutations(clusters["Quorate"], 2)) * ROUNDS:
            for name, agents in clusters.items():
                samples[name].append(measure(agents[owner], agents[watcher]))
        for name, times in samples.items():
            deciles = statistics.quantiles(times, n=10)
            print(f"{name}: median {deciles[4]:.1f} ms, p90 {deciles[8]:.1f} ms, max {max(times):.1f} ms")

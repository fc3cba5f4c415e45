"""The cost of 1,000 blocked queries, and of one change among 1,000 services."""

import os
import resource
import time
from pathlib import Path

from local_agents import Fleet

from .cluster import Quorate
from .endpoint import BlockedQuery, Endpoint
from .expect import equal, step

SERVICES = 1000
CHANGES = 50
IDLE_SECONDS = 15


def register(agent: Endpoint, number: int, tag: str) -> None:
    check = {"TTL": "1h", "Status": "passing"}
    agent.put("agent/service/register", {"Name": f"s{number}", "Port": 10_000 + number, "Tags": [tag], "Check": check})


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    user, system = fields[11:13]
    return (int(user) + int(system)) / os.sysconf("SC_CLK_TCK")


def idle_share(pid: int) -> float:
    before = cpu_seconds(pid)
    time.sleep(IDLE_SECONDS)
    return (cpu_seconds(pid) - before) / IDLE_SECONDS


def disk_bytes(pid: int) -> int:
    """Returns the bytes that the process has written to storage, in whole pages. A tmpfs counts none."""
    counters = dict(line.split(": ") for line in Path(f"/proc/{pid}/io").read_text().splitlines())
    return int(counters["write_bytes"])


def measure_changes(agent: Endpoint, pid: int, services: int) -> None:
    bytes_before = disk_bytes(pid)
    cpu_before = cpu_seconds(pid)
    for change in range(CHANGES):
        register(agent, 0, f"v{change}")
    written = (disk_bytes(pid) - bytes_before) / CHANGES
    cpu = (cpu_seconds(pid) - cpu_before) / CHANGES
    print(f"one change among {services} services: {written:.0f} bytes to disk, {cpu * 1000:.1f} ms of CPU")


def check() -> None:
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    with Fleet() as fleet:
        agent = Quorate(fleet, 1).agents["n1"]
        pid = fleet.started["n1"].pid
        for numbers in (range(10), range(10, SERVICES)):
            with step(f"registering {len(numbers)} services"):
                for number in numbers:
                    register(agent, number, "first")
            measure_changes(agent, pid, numbers.stop)
        print(f"idle without queries: {idle_share(pid):.2%} of a core")
        queries = [BlockedQuery(agent, f"health/service/s{number}?passing") for number in range(SERVICES)]
        print(f"idle with {SERVICES} blocked queries: {idle_share(pid):.2%} of a core (target: under 1%)")

        def woken() -> list[int]:
            return [number for number, query in enumerate(queries) if query.has_woken()]

        equal("queries that woke without a change", woken(), [])
        began = time.monotonic()
        agent.put("agent/check/fail/service:s500")
        equal("a failed check wakes its query", queries[500].has_woken(30), True)
        print(f"a failed check woke its query after {(time.monotonic() - began) * 1000:.1f} ms")
        register(agent, 600, "second")
        agent.put("agent/service/deregister/s700")
        agent.put("agent/check/pass/service:s800")
        time.sleep(2)
        equal("queries woken by a failure, a new tag, a removal and a renewal", woken(), [500, 600, 700])
        equal("passing instances after the failure", queries[500].answer().body, [])

"""HAProxy finds its backends by SRV records, and loses no request while its agent is cut off."""

import time
from collections import Counter
from pathlib import Path

from local_agents import Fleet, need

from .backend import Backend
from .cluster import DNS_OFFSET, Quorate
from .endpoint import Endpoint
from .expect import equal, eventually, repeating

# The manual's configuration, without the health checks and retries that could hide a wrong answer.
CONFIGURATION = """
defaults
  mode http
  retries 0
  timeout connect 5s
  timeout client 30s
  timeout server 30s
resolvers quorate
  nameserver agent 127.0.0.1:{dns}
  accepted_payload_size 8192
frontend front
  bind {address}
  default_backend web
backend web
  server-template web 10 _web._tcp.service.quorate resolvers quorate init-addr none
"""
OUTAGE_SECONDS = 120
# The agent keeps lost instances for up to 20 s after an outage.
GRACE_SECONDS = 25


def check() -> None:
    need({"haproxy": "haproxy"})
    with Fleet() as fleet:
        cluster = Quorate(fleet)
        backends = [Backend(f"web-{name}", cluster.agents[name]) for name in ("n2", "n3")]
        for backend in backends:
            backend.register("web")
        proxy = Endpoint(8001, "/")
        file = Path(fleet.home, "haproxy.cfg")
        file.write_text(CONFIGURATION.format(dns=cluster.agents["n1"].port + DNS_OFFSET, address=proxy.address))
        fleet.run("haproxy", ["haproxy", "-db", "-f", str(file)])

        def responders() -> set[str]:
            return {proxy.send("GET", "").body for _ in range(4)}

        eventually("the backends", responders, {it.id for it in backends})
        statuses: Counter[int] = Counter()
        with repeating(lambda: statuses.update([proxy.send("GET", "").status]), 0.05):
            with cluster.cut_off("n1"):
                time.sleep(OUTAGE_SECONDS)
                equal("the leader of the cut-off agent", cluster.agents["n1"].get("status/leader"), "")
            cluster.wait_until_healthy()
            time.sleep(GRACE_SECONDS)
        print(f"{statuses.total()} requests during and after {OUTAGE_SECONDS} s without contact: {dict(statuses)}")
        equal("the statuses", set(statuses), {200})
        cluster.kill("n3")
        eventually("the backends after a crash", responders, {"web-n2"})

"""Load balancers at the agent `n1` keep their backends while it has no leader, and when the leader returns."""

import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from functools import partial

from .backend import TTL_SECONDS, Backend
from .changes import View
from .cluster import Quorate
from .expect import equal, eventually, repeating


class Observer:
    """Samples the backends of the service `shop`."""

    def __init__(self, cluster: Quorate, views: dict[str, View], ids: set[str]) -> None:
        self.cluster = cluster
        self.agent = cluster.agents["n1"]
        self.views = views
        self.ids = ids
        self.marker = Backend("marker", self.agent)
        self.failures: list[str] = []

    def listed(self, parameter: str, service: str) -> set[str]:
        answer = self.agent.send("GET", f"health/service/{service}?passing{parameter}")
        if answer.status == 500 and not parameter:
            # After an error, a client keeps its list.
            return self.ids
        return {it["Service"]["ID"] for it in answer.body} if answer.status == 200 else {f"status {answer.status}"}

    @contextmanager
    def steady(self, what: str, exempt: tuple[str, ...] = ()) -> Iterator[None]:
        """Records a failure if a sample during the block has an error or lacks a backend."""
        began = time.monotonic()
        samples: Counter[str] = Counter()
        losses: dict[str, list[float]] = defaultdict(list)

        def sample(name: str, view: View) -> None:
            samples[name] += 1
            if wrong := (view("shop") ^ self.ids).difference(exempt):
                losses[f"{name} lost {sorted(wrong)}"].append(time.monotonic() - began)

        with ExitStack() as stack:
            for name, view in self.views.items():
                stack.enter_context(repeating(partial(sample, name, view), 0.4))
            # Traefik backs off after errors, so it would meet a briefly wrong list only by chance.
            for name, parameter in {"port": "", "port-stale": "&stale"}.items():
                stack.enter_context(repeating(partial(sample, name, partial(self.listed, parameter)), 0.05))
            yield
        wrong = sum(map(len, losses.values()))
        print(f"{what}: {wrong} of {samples.total()} samples lack a backend in {time.monotonic() - began:.0f} s")
        for loss, times in losses.items():
            print(f"  {loss} from {times[0]:.1f} s to {times[-1]:.1f} s")
        if losses:
            self.failures.append(what)

    def outlast_timeouts(self) -> None:
        """Waits until gossip has declared the other agents failed, and then for longer than a TTL."""
        eventually(
            "live members", lambda: [it["Name"] for it in self.agent.get("agent/members") if it["Status"] == 1], ["n1"]
        )
        time.sleep(TTL_SECONDS + 1)
        equal("the catalog's status without a leader", self.agent.send("GET", "catalog/services").status, 500)

    def wait_until_refreshed(self) -> None:
        """Waits until each load balancer has read the list of the healthy cluster."""
        self.cluster.wait_until_healthy()
        route = str(time.monotonic_ns())
        self.marker.register("marker", route)
        for name, view in self.views.items():
            eventually(f"a new route in {name}", partial(view, route), {"marker"}, 180)
            eventually(f"the backends in {name}", partial(view, "shop"), self.ids)


def check(cluster: Quorate, views: dict[str, View]) -> None:
    probed = [Backend(f"http-{name}", agent) for name, agent in cluster.agents.items()]
    renewed = [Backend(f"ttl-{name}", agent, has_ttl=True) for name, agent in cluster.agents.items()]
    observer = Observer(cluster, views, {it.id for it in probed + renewed})
    with ExitStack() as stack:
        for backend in probed + renewed:
            backend.register("shop")
        for backend in renewed:
            stack.enter_context(repeating(backend.renew, 1))
        observer.wait_until_refreshed()
        for what, leader, victims in (
            ("cut off as a follower", "n2", ["n1"]),
            ("cut off as the leader", "n1", ["n1"]),
            ("quorum lost by a partition", "n2", ["n2", "n3"]),
        ):
            cluster.elect(leader)
            with observer.steady(f"{what}, and healed"):
                with cluster.cut_off(*victims):
                    observer.outlast_timeouts()
                observer.wait_until_refreshed()
        with observer.steady("quorum lost by crashes"):
            cluster.kill("n2")
            cluster.kill("n3")
            observer.outlast_timeouts()
        # In Consul too, a restarted agent's HTTP checks are critical until they have run.
        with observer.steady("quorum restored by restarts", exempt=("http-n2", "http-n3")):
            cluster.start("n2")
            cluster.start("n3")
            observer.wait_until_refreshed()
    equal("outages that lost a backend", observer.failures, [])

"""The changes of services that a tool at the agent `n1` must follow."""

from collections.abc import Callable
from functools import partial

from .backend import Backend
from .cluster import Quorate
from .expect import eventually, step

# Returns the ids of the healthy backends that a tool has for a route.
View = Callable[[str], set[str]]


def follow(cluster: Quorate, views: dict[str, View]) -> None:
    def expect(**routes: list[Backend]) -> None:
        for name, view in views.items():
            for route, backends in routes.items():
                eventually(f"the backends of /{route} in {name}", partial(view, route), {it.id for it in backends})

    first, second, third = (Backend(f"web-{name}", agent) for name, agent in cluster.agents.items())
    api = Backend("api-n2", second.agent)
    with step("a first service"):
        first.register("web")
        expect(web=[first])
    with step("additions at other agents"):
        second.register("web")
        third.register("web")
        api.register("my_api", "old")
        expect(web=[first, second, third], old=[api])
    with step("a failed check"):
        second.is_healthy = False
        expect(web=[first, third])
    with step("its recovery"):
        second.is_healthy = True
        expect(web=[first, second, third])
    with step("changed tags"):
        api.register("my_api", "new")
        expect(old=[], new=[api])
    with step("a killed agent"):
        cluster.kill("n3")
        expect(web=[first, second])
    with step("its return"):
        cluster.start("n3")
        expect(web=[first, second, third])
    cluster.wait_until_healthy()
    with step("a change during a restart of the tool's agent"):
        cluster.stop("n1")
        second.deregister()
        cluster.start("n1")
        expect(web=[first, third], new=[api])
    with step("removals after the restart"):
        for backend in (first, third, api):
            backend.deregister()
        expect(web=[], new=[])

"""py-consul against one development agent."""

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor, wait
from typing import Any

import consul  # type: ignore[import-untyped]

from local_agents import Fleet, wait_for

from .endpoint import Endpoint
from .expect import equal, eventually, step


def woken_by(change: Callable[[], object], query: Callable[..., Any]) -> Any:
    """Checks that `query` blocks until `change`, and returns its result."""
    before, _ = query()
    with ThreadPoolExecutor() as pool:
        blocked = pool.submit(query, index=before, wait="20s")
        equal("queries that returned without a change", len(wait([blocked], timeout=0.3).done), 0)
        change()
        after, result = blocked.result(timeout=10)
    equal(f"the index grows from {before} to {after}", int(after) > int(before), True)
    return result


def check_services(client: Any) -> None:
    def passing(**options: str) -> Any:
        return client.health.service("my_app", passing=True, **options)

    def states() -> list[str]:
        return [it["Status"] for it in client.health.checks("my_app")[1]]

    client.agent.service.register("my_app", "app-1", port=8080, tags=["urlprefix-/x"], check=consul.Check.ttl("1h"))
    eventually("a TTL check before its first renewal", states, ["critical"], 10)
    equal("the catalog's tags", client.catalog.services()[1]["my_app"], ["urlprefix-/x"])
    equal("passing instances", passing()[1], [])
    entries = woken_by(lambda: client.agent.check.ttl_pass("service:app-1"), passing)
    equal("passing instances", [(it["Service"]["ID"], it["Service"]["Port"]) for it in entries], [("app-1", 8080)])
    client.agent.check.register("short", {"ttl": "1s", "status": "passing"}, service_id="app-1")
    eventually("checks after one TTL has expired", lambda: sorted(states()), ["critical", "passing"], 10)
    equal("passing instances", passing()[1], [])
    client.agent.service.deregister("app-1")
    equal("the agent's services", client.agent.services(), {})
    eventually("checks of a removed service", states, [], 10)


def check_keys(kv: Any) -> None:
    equal("creating a key", kv.put("app/mode", "one", cas=0), True)
    equal("creating it again", kv.put("app/mode", "other", cas=0), False)
    first = kv.get("app/mode")[1]["ModifyIndex"]
    entry = woken_by(lambda: kv.put("app/mode", "two", cas=first), lambda **options: kv.get("app/mode", **options))
    equal("the new value", entry["Value"], b"two")
    equal("a write with an old index", kv.put("app/mode", "three", cas=first), False)
    equal("a deletion with an old index", kv.delete("app/mode", cas=first), False)
    equal("the keys", kv.get("app/", keys=True)[1], ["app/mode"])
    equal("a deletion with the current index", kv.delete("app/mode", cas=entry["ModifyIndex"]), True)
    equal("a deleted key", kv.get("app/mode")[1], None)


def check() -> None:
    with Fleet() as fleet:
        options = ["--dev", "--name", "n1", "--data", f"{fleet.home}/n1", "--bind", "127.0.0.1:0", "--consul", "0"]
        fleet.run("n1", [fleet.program, "agent", *options], env=fleet.environment)
        port = int(fleet.told("n1", "the Consul port is served at http://127.0.0.1:"))
        wait_for("the port serves", lambda: Endpoint(port).serves("catalog/nodes"))
        client = consul.Consul(host="127.0.0.1", port=port)
        with step("services"):
            check_services(client)
        with step("keys"):
            check_keys(client.kv)

"""Observes which nodes, services and checks get a new ModifyIndex."""

from typing import Any

from .differences import without_indexes
from .endpoint import Endpoint

Objects = dict[str, Any]


def read_objects(agent: Endpoint) -> Objects:
    """Returns the node `n1`, its services and its checks, each under its kind and id."""
    node = agent.get("catalog/node/n1")
    objects = {"node": node["Node"]}
    objects |= {f"service {id}": it for id, it in node["Services"].items() if id != "consul"}
    return objects | {f"check {it['CheckID']}": it for it in agent.get("health/node/n1")}


def index_changes(before: Objects, now: Objects) -> dict[str, str]:
    """Says for each object that still exists whether its index has risen, and what has changed."""

    def differs(key: str) -> bool:
        return bool(without_indexes(before.get(key)) != without_indexes(now.get(key)))

    def describe(key: str) -> str:
        old, new = before[key], now[key]
        words = ["raised" if new["ModifyIndex"] != old["ModifyIndex"] else "kept"]
        if not differs(key):
            words.append("unchanged")
        if differs(f"service {new.get('ServiceID')}"):
            words.append("with a redefined instance")
        elif old.get("ServiceTags") != new.get("ServiceTags"):
            words.append("with new tags")
        return " ".join(words)

    return {key: describe(key) for key in before if key in now}

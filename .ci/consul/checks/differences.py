"""The known differences between the answers of Consul 1.7 and of Quorate."""

import re
from typing import Any, NamedTuple

ABSENT = "(absent)"


class Difference(NamedTuple):
    request: str
    field: str
    consul: object
    quorate: object


class Known(NamedTuple):
    """A reason, and a regular expression for each whole field of a `Difference`."""

    reason: str
    request: str
    field: str
    consul: str
    quorate: str


UUID = "[0-9a-f-]{36}"
NONE = re.escape(ABSENT)
EMPTY = r"\{\}"
LIST = r"\[.*\]"
CHECK_LISTS = "GET health/(checks|state|node)/.*"
OLD_TAGS = "Consul's checks keep the old tags of an instance"
REDEFINED = "a check's index rises with the definition of its instance"
REWRITTEN = "only Consul raises the index of a check that is registered again without a change"
KNOWN = [
    # Fields without a meaning in Quorate.
    Known("node ids are random", "GET (catalog|health)/.*", "body(/Node)?/ID", UUID, UUID),
    Known("no network segments", "GET .*", ".*Meta/consul-network-segment", "", NONE),
    Known("no Connect", "GET .*", ".*/(Service)?Connect", EMPTY, NONE),
    Known("no Connect", "GET .*", ".*/(Service)?Proxy", re.escape("{'MeshGateway': {}, 'Expose': {}}"), NONE),
    Known("an agent's own checks have no indexes", "GET agent/checks.*", ".*/(Create|Modify)Index", "int", NONE),
    # Quorate has one representation of an instance for all routes.
    Known("an instance has a Datacenter", "GET .*", ".*/Datacenter", NONE, "dc1"),
    Known("empty Meta is an object, not null", "GET .*", ".*/Meta", "None", EMPTY),
    Known("maintenance has no default reason", "GET .*", ".*/Notes", "Maintenance mode .* default message.", ""),
    # Quorate reports an unknown id with 404, as later versions of Consul do.
    Known(
        "updating an unknown check is 404",
        "PUT agent/check/(pass|warn|fail|update)/.*",
        "error",
        "500 CheckID .* does not have associated TTL",
        "404 Unknown check ID .* does not have associated TTL",
    ),
    Known(
        "removing an unknown id is 404",
        "PUT agent/(check|service)/deregister/.*",
        "error",
        "200",
        "404 Unknown (check|service) ID .*",
    ),
    # The status is the same.
    *(
        Known("an error has other words", ".*", "error", consul, quorate)
        for consul, quorate in {
            "400 Invalid (index|wait time)": "400 Invalid value for (index|wait): .*",
            "400 Invalid check status: .*": "400 Invalid check status .*",
            "400 Cannot specify .stale with .consistent.*": "400 stale and consistent exclude each other.*",
            "400 Request decode failed: .*": "400 Request decode failed: .*",
            "400 Bad request: Invalid header: .*": "400 Quorate's Consul port does not support namespaces.*",
            "404 No service registered with ID .*": "404 Unknown service ID .*",
            "405 method GET not allowed": "405 method not allowed; use PUT",
            "500 No path to datacenter": "500 No path to datacenter: .*",
        }.items()
    ),
    # Consul copies the tags only when it writes the check. `compare.py` compares Quorate's with those of the instance.
    Known(OLD_TAGS, "GET (health/|agent/checks).*", ".*/ServiceTags", LIST, LIST),
    Known(OLD_TAGS, CHECK_LISTS, "query", "unchanged, .*", "retagged, woke"),
    Known(OLD_TAGS, "GET health/.*", "query", "retagged, woke", "unchanged, blocked"),
    Known(OLD_TAGS, "check .*", "index/.*", "raised with new tags", "kept unchanged|raised"),
    Known(OLD_TAGS, "check .*", "index/.*", "raised with a redefined instance", "raised unchanged with a redefined.*"),
    Known(OLD_TAGS, "check .*", "index/.*", "raised unchanged with a redefined.*", "raised with a redefined instance"),
    # Traefik notices a moved instance only by the list of checks.
    Known(REDEFINED, "check .*", "index/.*", "kept unchanged with a redefined instance", "raised.* redefined instance"),
    Known(REDEFINED, CHECK_LISTS, "query", "unchanged, .*", "reindexed, woke"),
    # Consul updates old tags at the moment at which the instance is redefined. Both servers wake the query.
    Known(OLD_TAGS, CHECK_LISTS, "query", "retagged, woke", "reindexed, woke"),
    # Consul distinguishes absent tags from an empty list, although it returns both as `[]`.
    Known(
        "only Consul raises the index of an equal service",
        "service .*",
        "index/.*",
        "raised unchanged",
        "kept unchanged",
    ),
    Known(REWRITTEN, "check .*", "index/.*", "raised unchanged", "kept unchanged"),
    Known(REWRITTEN, "GET health/.*", "query", "reindexed, woke", "unchanged, blocked"),
    # Of several instances with the status 503, Consul reports the first of an unordered map.
    Known(
        "maintenance outranks a critical instance",
        "GET agent/health/service/name/.*",
        "error",
        "503 critical",
        "503 maintenance",
    ),
    # A client that follows Consul's 301 repeats a write as a GET, so neither server changes anything.
    Known(
        "a write with an odd path is refused",
        "(PUT|DELETE) .*",
        "error",
        "301",
        "400 (Invalid path|Missing key name):.*",
    ),
    Known("a read is redirected with 308", "GET .*", "error", "301 .*", "308"),
    # Consul leaves one tombstone at the deleted prefix, which a query of a longer prefix does not see.
    Known(
        "Consul misses the deletion of a prefix",
        "GET kv/.*(recurse|keys)",
        "query after deleting a prefix",
        "changed, blocked",
        "changed, woke",
    ),
    # Quorate's log records the deleted prefix, and not the keys that it had.
    Known(
        "deleting a prefix wakes the queries of empty prefixes within it",
        "GET kv/.*(recurse|keys)",
        "query after deleting a prefix",
        "unchanged, blocked",
        "unchanged, woke",
    ),
    # Consul watches whole tables.
    Known("only Consul wakes a query without a change", ".*", "query.*", "unchanged, woke", "unchanged, blocked"),
]


def explanation(difference: Difference) -> str | None:
    for reason, *patterns in KNOWN:
        if all(re.fullmatch(pattern, str(it), re.DOTALL) for pattern, it in zip(patterns, difference, strict=True)):
            return reason
    return None


def without_indexes(value: Any) -> Any:
    """Replaces indexes and hashes, which each server computes in its own way, by their types."""
    if isinstance(value, list):
        return [without_indexes(it) for it in value]
    if isinstance(value, dict):
        opaque = ("CreateIndex", "ModifyIndex", "ContentHash")
        return {key: type(it).__name__ if key in opaque else without_indexes(it) for key, it in value.items()}
    return value


def without_tags_of_checks(value: Any) -> Any:
    if isinstance(value, list):
        return [without_tags_of_checks(it) for it in value]
    if isinstance(value, dict) and "CheckID" in value:
        return value | {"ServiceTags": None}
    if isinstance(value, dict):
        return {key: without_tags_of_checks(it) for key, it in value.items()}
    return value


def normalised(path: str, body: Any) -> Any:
    body = without_indexes(body)
    # Only Consul lists its servers as the service `consul`. It merges the tags of instances in a random order.
    if path.startswith("catalog/services") and isinstance(body, dict):
        return {name: sorted(tags) for name, tags in body.items() if name != "consul"}
    if path.startswith("catalog/node/") and isinstance(body, dict):
        body["Services"].pop("consul", None)
    return body

"""Random requests over a few names, so that they often concern the same service or key."""

from random import Random
from typing import NamedTuple
from urllib.parse import quote

NAMES = ["web", "my_app", "Shop"]
IDS = ["web", "a-1", "b_2", "C.3"]
TAGS = ["main", "v=1", "urlprefix-/x", "rule=Host(`a.test`) && Path(`/`)"]
STATES = ["passing", "warning", "critical"]
KEYS = ["a", "a/", "a/b", "a/c/d", "ab", "b/%C3%A9%20x"]
PREFIXES = ["", "a", "a/", "a/c", "b/", "none"]
CHECKS = [*(f"service:{id}" for id in IDS), "service:web:1", "service:a-1:2", "extra", "disk"]
FILTERS = {
    "health/service/{name}": [
        '"main" in Service.Tags',
        'Service.Meta.env == "test"',
        "Service.Port != 80",
        'Checks.Status == "warning"',
        'Node.Node == "n1"',
    ],
    "catalog/service/{name}": ['ServiceTags contains "v=1"', '"env" in ServiceMeta', 'ServiceID != "web"'],
    "health/state/any": ['Status == "critical"', 'ServiceName != "web"', 'CheckID == "disk"'],
    "agent/services": ['Service == "web"', '"main" not in Tags', "Port == 80"],
    "agent/checks": ['Status != "passing"', 'ServiceID == "web"'],
}
WATCHED = [
    *(f"health/service/{name}" for name in NAMES),
    *("health/service/web?passing", "health/checks/web", "health/state/any", "health/node/n1"),
    *("catalog/services", "catalog/service/web", "catalog/nodes"),
    *("kv/a", "kv/a/b", "kv/a/?recurse", "kv/b/?keys"),
]
# Stands for a key's current ModifyIndex, which differs between the servers.
CURRENT = "CURRENT"


class Request(NamedTuple):
    method: str
    path: str
    body: object = None
    headers: dict[str, str] | None = None


def ttl_check(random: Random) -> dict[str, str]:
    return {"TTL": "1h", **random.choice([{}, {"Notes": "a note"}, *({"Status": it} for it in STATES)])}


def registration(random: Random) -> Request:
    optional = {
        "Port": random.choice([80, 8080]),
        "Address": random.choice(["127.0.0.2", "localhost"]),
        "Tags": random.sample(TAGS, random.randrange(4)),
        "Meta": {"env": random.choice(["test", "live"])},
        "Weights": {"Passing": random.choice([1, 5]), "Warning": 1},
    }
    id = random.choice(IDS)
    body: dict[str, object] = {"ID": id, "Name": NAMES[IDS.index(id) % len(NAMES)]}
    body |= {field: value for field, value in optional.items() if random.random() < 0.6}
    if (kind := random.random()) < 0.6:
        body["Check"] = ttl_check(random)
    elif kind < 0.8:
        body["Checks"] = [ttl_check(random), ttl_check(random)]
    if random.random() < 0.2:
        body = {field.lower(): value for field, value in body.items()}
    return Request("PUT", "agent/service/register" + random.choice(["", "?replace-existing-checks=true"]), body)


def service_write(random: Random) -> Request:
    id = random.choice(IDS)
    check = random.choice(CHECKS)
    maintenance = random.choice(["enable=true", "enable=true&reason=repair", "enable=false", "enable=false"])
    return random.choice(
        [
            Request("PUT", f"agent/service/deregister/{id}"),
            Request("PUT", f"agent/service/maintenance/{id}?{maintenance}"),
            Request("PUT", f"agent/maintenance?{maintenance}"),
            Request("PUT", "agent/check/register", {"Name": "extra", "ServiceID": "web", **ttl_check(random)}),
            Request("PUT", "agent/check/register", {"ID": "disk", "Name": "Free space", **ttl_check(random)}),
            Request("PUT", f"agent/check/deregister/{check}"),
            Request("PUT", f"agent/check/update/{check}", {"Status": random.choice(STATES), "Output": "text"}),
            *(Request("PUT", f"agent/check/{it}/{check}") for it in ("pass", "warn", "fail")),
            Request("PUT", f"agent/check/pass/{check}?note=fine"),
        ]
    )


def service_read(random: Random) -> Request:
    name = random.choice([*NAMES, "absent"])
    tags = "&".join(f"tag={quote(it)}" for it in random.sample(TAGS, random.randint(1, 2)))
    option = random.choice([tags, tags, "stale", "consistent", "dc=dc1", "near=_agent", "node-meta=rack:1"])
    paths = [
        *(f"health/service/{name}?{it}" for it in (option, "passing", f"passing=1&{option}", "passing=false")),
        *(f"catalog/service/{name}?{option}", f"health/checks/{name}", f"health/state/{random.choice(STATES)}"),
        *("agent/services", "agent/checks", f"agent/service/{random.choice(IDS)}"),
        *("catalog/datacenters", "catalog/node/n1", "catalog/node/absent", "health/node/absent"),
        *("catalog/node/n1?node-meta=rack:1", "health/state/PASSING"),
        f"agent/health/service/name/{name}?format=text",
        f"agent/health/service/id/{random.choice(IDS)}?format=text",
    ]
    return Request("GET", random.choice(paths))


def filtered_read(random: Random) -> Request:
    route = random.choice(list(FILTERS))
    first, second = random.sample(FILTERS[route], 2)
    expression = random.choice([first, f"not {first}", f"{first} and {second}", f"not ({first} or {second})"])
    return Request("GET", f"{route.format(name=random.choice(NAMES))}?filter={quote(expression)}")


def key_write(random: Random) -> Request:
    path = f"kv/{random.choice(KEYS)}" + random.choice(["", "", "?cas=0", f"?cas={CURRENT}", "?cas=999999"])
    if random.random() < 0.7:
        return Request("PUT", path, random.choice([b"", b"one", b"\x00\xff"]))
    return Request("DELETE", random.choice([path, path, f"kv/{random.choice(PREFIXES)}?recurse"]))


def key_read(random: Random) -> Request:
    one = random.choice(KEYS) + random.choice(["", "?raw", "?stale", "?consistent"])
    many = random.choice(PREFIXES) + random.choice(["?recurse", "?keys", "?keys&separator=/"])
    return Request("GET", f"kv/{random.choice([one, many])}")


def invalid(random: Random) -> Request:
    return random.choice(
        [
            Request("PUT", "agent/service/register", {"Port": 80}),
            Request("PUT", "agent/service/register", b"{"),
            Request("PUT", "agent/check/register", {"TTL": "1h"}),
            Request("PUT", "agent/check/update/disk", {"Status": "fine"}),
            Request("PUT", "agent/service/maintenance/web"),
            Request("PUT", "kv/", b"one"),
            Request("GET", "health/service/"),
            Request("GET", "catalog/services?index=x"),
            Request("GET", "catalog/services?wait=x"),
            Request("GET", "catalog/services?stale&consistent"),
            Request("GET", "catalog/services?dc=other"),
            Request("GET", "agent/service/register"),
        ]
    )


def odd_path(random: Random) -> Request:
    path = random.choice(["kv/a//", "kv//a", "kv/a//b", "kv/a/./b", "kv/a/c/../b", "kv/a/.."])
    return random.choice(
        [
            Request("GET", path),
            Request("PUT", path, b"one"),
            Request("DELETE", path),
            Request("DELETE", f"{path}?recurse"),
            Request("DELETE", "kv?recurse"),
            Request("PUT", "agent/service/deregister//web"),
        ]
    )


def with_header(random: Random) -> Request:
    request = random.choice([key_write, key_read])(random)
    headers = [{"X-Consul-Namespace": "red"}, {"Cache-Control": "max-age=1"}, {"Content-Type": "text/html"}]
    return request._replace(headers=random.choice(headers))


def generate(seed: int, count: int) -> list[Request]:
    random = Random(seed)
    weights = {
        registration: 2,
        service_write: 4,
        service_read: 4,
        filtered_read: 2,
        key_write: 3,
        key_read: 2,
        invalid: 1,
        odd_path: 1,
        with_header: 1,
    }
    requests: list[Request] = []
    registrations: list[Request] = []
    for kind in random.choices(list(weights), list(weights.values()), k=count):
        # Clients register again at intervals, mostly without a change.
        is_repeated = kind is registration and registrations and random.random() < 0.4
        requests.append(random.choice(registrations[-3:]) if is_repeated else kind(random))
        if kind is registration:
            registrations.append(requests[-1])
    return requests

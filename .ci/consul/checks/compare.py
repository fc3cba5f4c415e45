"""Sends the same requests to Consul and to Quorate, and compares the answers, the queries that wake and the indexes."""

import re
import time
from collections import Counter
from collections.abc import Iterator
from typing import Any

from local_agents import Fleet

from .cluster import Consul, Quorate
from .differences import ABSENT, Difference, explanation, normalised, without_tags_of_checks
from .endpoint import Answer, BlockedQuery, Endpoint
from .expect import equal
from .indexes import index_changes, read_objects
from .workload import CURRENT, WATCHED, Request, generate

# Lua prints a larger number with an exponent.
INDEX_MAX = 10**14
# The time for a query to wake although its result is unchanged.
SETTLE_SECONDS = 0.04


class Server:
    """An agent with a blocked query for each watched path."""

    def __init__(self, agent: Endpoint) -> None:
        self.agent = agent
        self.queries = {path: BlockedQuery(agent, path) for path in WATCHED}
        self.objects = read_objects(agent)

    def send(self, request: Request) -> Answer:
        path = request.path
        if CURRENT in path:
            entry = self.agent.send("GET", path.partition("?")[0])
            path = path.replace(CURRENT, str(entry.body[0]["ModifyIndex"] if entry.status == 200 else 0))
        return self.agent.send(request.method, path, request.body, request.headers)

    def observe_indexes(self) -> dict[str, str]:
        before, self.objects = self.objects, read_objects(self.agent)
        return index_changes(before, self.objects)

    def observe(self, path: str) -> tuple[Answer, str]:
        """Returns the current answer, and how the blocked query has reacted since the last call."""
        query = self.queries[path]
        current = self.agent.send("GET", path)
        has_changed = normalised(path, current.body) != normalised(path, query.before.body)
        is_reindexed = path.startswith("health/") and current.body != query.before.body
        has_woken = query.has_woken(2 if has_changed or is_reindexed else 0)
        if has_woken or has_changed or is_reindexed or query.expires_soon():
            query.connection.close()
            self.queries[path] = BlockedQuery(self.agent, path)
        now, before = (without_tags_of_checks(normalised(path, it.body)) for it in (current, query.before))
        change = "unchanged" if not has_changed else "retagged" if now == before else "changed"
        if is_reindexed and not has_changed:
            change = "reindexed"
        return current, f"{change}, {'woke' if has_woken else 'blocked'}"


def compare_values(request: str, field: str, consul: object, quorate: object) -> Iterator[Difference]:
    is_whole = field.endswith("/ServiceTags")
    if isinstance(consul, dict) and isinstance(quorate, dict):
        for key in consul | quorate:
            yield from compare_values(request, f"{field}/{key}", consul.get(key, ABSENT), quorate.get(key, ABSENT))
    elif isinstance(consul, list) and isinstance(quorate, list) and len(consul) == len(quorate) and not is_whole:
        for pair in zip(consul, quorate, strict=True):
            yield from compare_values(request, field, *pair)
    elif consul != quorate:
        yield Difference(request, field, consul, quorate)


def compare_answers(request: Request, consul: Answer, quorate: Answer) -> Iterator[Difference]:
    line = f"{request.method} {request.path}"
    if consul.status != 200 or quorate.status != 200:
        yield from compare_values(line, "error", *(f"{it.status} {it.body}".strip() for it in (consul, quorate)))
    else:
        yield from compare_values(line, "body", *(normalised(request.path, it.body) for it in (consul, quorate)))
    if consul.status == quorate.status < 500:
        yield from compare_values(line, "has index", *(0 < it.consul_index < INDEX_MAX for it in (consul, quorate)))
        yield from compare_values(line, "spelling", consul.spelling, quorate.spelling)


def check_tags(entries: list[Any]) -> None:
    for entry in entries:
        for it in entry["Checks"]:
            equal(
                f"the tags of {it['CheckID']}", it["ServiceTags"], entry["Service"]["Tags"] if it["ServiceID"] else []
            )


def exchange(request: Request, consul: Server, quorate: Server) -> Iterator[Difference]:
    yield from compare_answers(request, consul.send(request), quorate.send(request))
    if request.method == "GET":
        return
    deletes_prefix = request.method == "DELETE" and "recurse" in request.path
    time.sleep(SETTLE_SECONDS)
    for path in WATCHED:
        expected, expected_reaction = consul.observe(path)
        actual, reaction = quorate.observe(path)
        if path.startswith("health/service/") and actual.status == 200:
            check_tags(actual.body)
        yield from compare_answers(Request("GET", path), expected, actual)
        field = "query after deleting a prefix" if deletes_prefix and path.startswith("kv/") else "query"
        yield from compare_values(f"GET {path}", field, expected_reaction, reaction)
    expected_changes, changes = consul.observe_indexes(), quorate.observe_indexes()
    for key in expected_changes.keys() & changes.keys():
        yield from compare_values(key, f"index/ModifyIndex of a {key.split()[0]}", expected_changes[key], changes[key])


def check(seed: int, count: int) -> None:
    print(f"--seed={seed}")
    requests = generate(seed, count)
    known: Counter[str] = Counter()
    unknown: Counter[str] = Counter()
    with Fleet() as fleet:
        consul = Server(Consul(fleet, 1).agents["n1"])
        quorate = Server(Quorate(fleet, 1).agents["n1"])
        for number, request in enumerate(requests):
            for it in exchange(request, consul, quorate):
                if reason := explanation(it):
                    known[reason] += 1
                    continue
                # A difference in state repeats in later answers, so only the first of each kind is printed.
                kind = it.field.rpartition("/")[2]
                if "/" not in it.field:
                    kind += " of " + "/".join(re.split("[/?]", it.request)[:3])
                unknown[kind] += 1
                if unknown[kind] == 1:
                    print(f"{it.request}: {it.field}, at request {number}: {tuple(request)}")
                    print(f"  Consul:  {it.consul!r:.400}\n  Quorate: {it.quorate!r:.400}")
    writes = sum(it.method != "GET" for it in requests)
    print(f"{len(requests)} requests, of which {writes} are writes under {len(WATCHED)} blocked queries")
    for reason, count in known.most_common():
        print(f"known, {count} times: {reason}")
    equal("unknown differences", dict(unknown), {})

"""Runs the examples and an EventSource while leaders are killed and responses are lost, then checks the log."""

import collections
import http.client
import itertools
import json
import os
import random
import signal
import subprocess
import sys
import threading
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path

from local_agents import ROOT, Fleet, wait_for

from .browser import Browser
from .cluster import Cluster, request
from .proxy import LossyProxy


@dataclass(frozen=True)
class Size:
    kills: int
    # The records of each language for each kill: by `append`, and by `load`.
    singles: int
    batched: int


SHORT = Size(kills=2, singles=30, batched=1000)
FULL = Size(kills=20, singles=100, batched=2400)

STREAM = "orders"
LOSS = 0.05


class PlainWriter:
    """Appends without a key and never retries. Each attempt has its own value, so the log shows which were applied."""

    def __init__(self, name: str, port: int, token: str, timeout: str) -> None:
        self.name, self.port, self.token, self.timeout = name, port, token, timeout
        self.offsets: dict[str, int] = {}
        self.outcomes: dict[str, str] = {}

    def run(self, stop: threading.Event) -> None:
        for number in itertools.count():
            if stop.wait(0.02):
                return
            value = f"{self.name}-{number}"
            target = f"/v1/records?stream=plain&timeout={self.timeout}"
            try:
                status, body = request(self.port, "POST", target, self.token, value.encode())
            except (OSError, http.client.HTTPException, ValueError):
                self.outcomes[value] = "lost"
                continue
            if status == 200:
                self.offsets[value] = body["first"]
            self.outcomes[value] = "applied" if status == 200 else body["outcome"]
            if (status == 504) != (self.outcomes[value] == "unknown"):
                raise SystemExit(f"the status {status} contradicts the outcome: {body}")


class Example:
    """One process of an example. Its stdout goes to a file, and its stderr to the fleet's log."""

    def __init__(self, fleet: Fleet, name: str, command: list[str], environment: dict[str, str]) -> None:
        self.name, self.output = name, Path(fleet.home, f"{name}.out")
        self.sent: list[str] = []
        redirected = ["sh", "-c", 'exec "$@" >"$0"', str(self.output), *command]
        self.output.touch()
        self.process = fleet.run(name, redirected, env=environment, stdin=subprocess.PIPE)

    def send(self, count: int) -> None:
        values = [f"{self.name}-{len(self.sent) + number}" for number in range(count)]
        self.sent += values
        assert self.process.stdin
        self.process.stdin.write("".join(f"{value}\n" for value in values).encode())
        self.process.stdin.flush()

    def printed(self) -> int:
        if self.process.poll():
            raise SystemExit(f"{self.name} exited with {self.process.returncode}")
        return self.output.read_bytes().count(b"\n")

    def finish(self) -> list[str]:
        self.process.communicate(timeout=300)
        self.printed()
        return self.output.read_text().splitlines()


def expect_equal(what: str, found: list[object], expected: list[object]) -> None:
    for index, (one, other) in enumerate(itertools.zip_longest(found, expected)):
        if one != other:
            raise SystemExit(f"{what}: item {index} of {len(expected)} is {one}, and should be {other}")


def read_stream(cluster: Cluster, stream: str) -> list[tuple[int, str]]:
    """Returns the offsets and values of a stream, as the command reads them over QUIC."""
    tail = ["tail", "--stream", stream, "--read", "linear", "--print", r"%offset %value\n", "--timeout", "60s"]
    return [(int(offset), value) for offset, value in map(str.split, cluster.fleet.ask("n1", *tail).splitlines())]


def check_plain(cluster: Cluster, writers: list[PlainWriter]) -> collections.Counter[str]:
    stored = collections.defaultdict(list)
    for offset, value in read_stream(cluster, "plain"):
        stored[value].append(offset)
    outcomes: collections.Counter[str] = collections.Counter()
    for writer in writers:
        for value, outcome in writer.outcomes.items():
            offsets = stored.pop(value, [])
            if outcome == "applied":
                is_correct = offsets == [writer.offsets[value]]
            else:
                is_correct = len(offsets) <= {"not_applied": 0, "unknown": 1, "lost": 1}[outcome]
            if not is_correct:
                raise SystemExit(f"{value} was reported as {outcome}, and is at the offsets {offsets}")
            outcomes[outcome] += 1
    if stored:
        raise SystemExit(f"records that nobody appended: {list(stored)[:10]}")
    if not outcomes["applied"] or not outcomes["not_applied"]:
        raise SystemExit(f"the plain appends show nothing, because an outcome is missing: {dict(outcomes)}")
    return outcomes


def kill_leader(cluster: Cluster, with_follower: bool, plain: list[PlainWriter]) -> None:
    """Kills the leader, and restarts it. Without a follower too, the last agent must refuse an append meanwhile."""
    leader = cluster.leader()
    others = [name for name in cluster.ports if name != leader]
    killed = [leader, others[0]] if with_follower else [leader]

    def count(outcome: str) -> int:
        return sum(list(writer.outcomes.values()).count(outcome) for writer in plain)

    for name in killed:
        cluster.fleet.kill(name)
    if with_follower:
        refused = count("not_applied")
        wait_for("an append is refused", lambda: count("not_applied") > refused)
    else:
        wait_for("another agent leads", lambda: cluster.fleet.status(others[0])["leader"] in others)
    for name in killed:
        cluster.start(name)
    cluster.wait_for_voters()


def check(size: Size) -> None:
    seed = int(os.environ.get("QUORATE_SEED", random.randrange(1 << 32)))
    print(f"the proxies' seed is {seed} (QUORATE_SEED)", flush=True)
    stop = threading.Event()
    with Fleet() as fleet, ThreadPoolExecutor(16) as pool:
        try:
            run(size, seed, fleet, pool, stop)
        finally:
            stop.set()
            for process in fleet.started.values():
                if process.stdin:  # Unblocks the threads that feed the examples.
                    process.kill()


def run(size: Size, seed: int, fleet: Fleet, pool: ThreadPoolExecutor, stop: threading.Event) -> None:
    subprocess.run(["go", "build", "-o", f"{fleet.home}/client", f"{ROOT}/examples/http/client.go"], check=True)
    languages = {"python": [sys.executable, f"{ROOT}/examples/http/client.py"], "go": [f"{fleet.home}/client"]}
    cluster = Cluster(fleet, 3)
    token, ports = cluster.token("shop"), list(cluster.ports.values())
    proxies = [LossyProxy([port], LOSS, seed + number) for number, port in enumerate(ports)]
    environment = {"PATH": os.environ["PATH"], "API_URL": ",".join(it.url for it in proxies), "API_TOKEN": token}

    def start(mode: str) -> list[Example]:
        return [
            Example(fleet, name, [*command, mode, STREAM, *([] if mode == "append" else [name])], environment)
            for language, command in languages.items()
            for name in [f"{language}-{mode}"]
        ]

    appenders, loaders, consumers = start("append"), start("load"), start("consume")
    browser, browser_proxy = Browser(fleet), LossyProxy(ports, LOSS / 10, seed, token)
    browser.open(f"""
        const source = new EventSource("{browser_proxy.url}/v1/records/follow?stream={STREAM}&offset=start");
        source.onopen = () => console.log("open");
        source.onerror = () => source.readyState === EventSource.CLOSED && console.log("closed for good");
        source.onmessage = ({{ data }}) => console.log("record", JSON.parse(data).offset, JSON.parse(data).value);
    """)
    wait_for("the EventSource is open", lambda: "open" in browser.lines)
    # The short timeout ends requests during an election, and the long one lets them wait for the next leader.
    plain = [
        PlainWriter(f"plain-{proxy.port}-{timeout}", proxy.port, token, timeout)
        for proxy in proxies
        for timeout in ("200ms", "3s")
    ]
    plain_runs = [pool.submit(writer.run, stop) for writer in plain]

    for kill in range(size.kills):
        feeds = [pool.submit(writer.send, size.singles) for writer in appenders]
        feeds += [pool.submit(writer.send, size.batched) for writer in loaders]
        # All earlier single appends are done, and those of this round have begun.
        due = 2 * kill * size.singles + 2
        wait_for("the writers are busy", lambda: sum(it.printed() for it in appenders) >= due, 120)  # noqa: B023
        kill_leader(cluster, kill % 5 == 1, plain)
        for feed in feeds:
            feed.result(120)
    stop.set()
    for plain_run in plain_runs:
        plain_run.result()
    printed = {writer.name: writer.finish() for writer in appenders + loaders}

    log = read_stream(cluster, STREAM)
    if len(log) != (total := 2 * size.kills * (size.singles + size.batched)):
        raise SystemExit(f"the log has {len(log)} records, and should have {total}")
    for writer in appenders + loaders:
        own = [(offset, value) for offset, value in log if value.startswith(writer.name)]
        expect_equal(f"the records of {writer.name}", [value for _, value in own], [*writer.sent])
        results = [offset for offset, _ in own] if writer in appenders else [len(own)]
        expect_equal(f"the output of {writer.name}", [*map(int, printed[writer.name])], [*results])
    outcomes = check_plain(cluster, plain)

    def seen_by_browser() -> list[list[str]]:
        if failures := [line for line in browser.lines if not line.startswith(("record", "open"))]:
            raise SystemExit(f"the EventSource failed: {failures}")
        return [line.split()[1:] for line in browser.lines if line.startswith("record")]

    wait_for("the EventSource has all records", lambda: len(seen_by_browser()) >= len(log), 300)
    expect_equal("the EventSource", [(int(offset), value) for offset, value in seen_by_browser()], [*log])
    wait_for("the consumers have all records", lambda: all(it.printed() >= len(log) for it in consumers), 300)
    for consumer in consumers:
        consumer.process.send_signal(signal.SIGTERM)
    for consumer in consumers:
        expect_equal(consumer.name, [(it["offset"], it["value"]) for it in map(json.loads, consumer.finish())], [*log])
    listed = json.loads(fleet.ask(cluster.leader(), "consumer", "list", "--format", "json"))["consumers"]
    expect_equal("the closed consumers", [(it["lag"], it["owner"]) for it in listed], [(0, None)] * len(consumers))

    print(f"{len(log)} records are in the log once, and two consumers and an EventSource saw each once, in order")
    print(f"{size.kills} leaders were killed, and {sum(it.lost for it in proxies)} responses were lost")
    print(f"the EventSource connected {browser.lines.count('open')} times; plain appends: {dict(outcomes)}")

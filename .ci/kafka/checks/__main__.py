"""Runs the selected checks of the Kafka port, and reports how long each one took."""

import argparse
import subprocess
import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor

from local_agents import ROOT

from . import (
    admin_clients,
    administration,
    compare,
    connect,
    defaults,
    examples,
    exchange,
    faults,
    groups,
    history,
    lint,
    quix,
    revocation,
    services,
    shippers,
    speed,
    stalls,
    storage,
    tables,
)
from .clients import CODECS

SHORT = ["lint", "pages", "examples", "exchange", "admin", "analysis", "history"]
# These need an optimised program.
ONLY_IF_NAMED = ["speed", "commits", "compare"]


def released(*args: str) -> str:
    return subprocess.check_output([f"{ROOT}/.ci/released", *args], text=True).strip()


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/kafka/run")
    parser.add_argument("program")
    parser.add_argument("--short", action="store_true", help="fewer checks, libraries and faults")
    parser.add_argument("--minutes", default="0", help="history: repeat the faults for this long")
    parser.add_argument("--fault", action="append", default=[], help="history: inject only the faults so named")
    parser.add_argument("--seed", help="history: the seed that chooses the victims and the order of the faults")
    parser.add_argument("checks", nargs="*", metavar="CHECK")
    args = parser.parse_intermixed_args()
    libraries = ["kcat", "confluent", "kafkajs"] if args.short else list(CODECS)
    options = [f"--minutes={args.minutes}", *(f"--fault={it}" for it in args.fault)]
    options += [f"--seed={args.seed}"] if args.seed else []
    options += ["--short"] if args.short else []
    checks: dict[str, Callable[[], None]] = {
        "lint": lint.check,
        "pages": examples.check_pages,
        "examples": lambda: examples.check(libraries),
        "exchange": lambda: exchange.check(libraries),
        "admin": lambda: admin_clients.check(libraries, args.short),
        "analysis": lambda: history.check_analysis("analysis"),
        "recreation-analysis": lambda: history.check_analysis("recreation_analysis"),
        "history": lambda: history.check(args.program, *options),
        "history-own": lambda: history.check(args.program, *options, "--topics=own"),
        # Under this load, an unoptimised release needs seconds for each commit.
        "upgrade": lambda: history.check(args.program, *options, "--released", released("--optimised")),
        "faults": faults.check,
        "groups": lambda: groups.check("range", ["java", "confluent", "aiokafka"]),
        "cooperative": lambda: groups.check("cooperative-sticky", ["confluent", "java", "kafka_python"]),
        "debezium": shippers.check_debezium,
        "rsyslog": shippers.check_rsyslog,
        "quix": quix.check,
        "window": quix.check_window,
        "quix-state": lambda: tables.check("quix", "changelog__totals--changes--default"),
        "faust": lambda: tables.check("faust", "totals-sums-changelog"),
        "connect": connect.check,
        "services": services.check,
        "create": administration.check_creation,
        "refusals": administration.check_refusals,
        "revocation": revocation.check,
        "stalls": stalls.check,
        "delays": defaults.check_delays,
        "idle": defaults.check_idle_groups,
        "storage": storage.check,
        "figures": lambda: speed.check(200_000, is_enforced=False),
        "speed": lambda: speed.check(2_000_000, is_enforced=True),
        "commits": lambda: speed.check_commits(is_enforced=True),
        "compare": lambda: compare.check(released("--optimised"), args.program),
    }
    known = SHORT if args.short else list(checks)
    if unknown := set(args.checks) - set(known):
        parser.error(f"there is no check {unknown.pop()}; the checks are {', '.join(known)}")
    failed = []

    def run(name: str) -> None:
        began, verdict = time.monotonic(), "ok"
        try:
            checks[name]()
        except SystemExit as failure:
            print(failure)
            verdict = "FAILED"
            failed.append(name)
        print(f"-- {name}: {verdict} after {time.monotonic() - began:.0f} s", flush=True)

    names = args.checks or [name for name in known if name not in ONLY_IF_NAMED]
    # The short history mostly waits, and has a network of its own, so it runs during the other checks.
    concurrent = ["history"] if args.short and "history" in names else []
    with ThreadPoolExecutor() as pool:
        started = [pool.submit(run, name) for name in concurrent]
        for name in names:
            if name not in concurrent:
                run(name)
        for it in started:
            it.result()
    if failed:
        raise SystemExit(f"failed: {', '.join(failed)}")


main()

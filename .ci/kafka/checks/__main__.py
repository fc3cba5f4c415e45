"""Runs the selected checks of the Kafka port, and reports how long each one took."""

import argparse
import time
from collections.abc import Callable

from . import administration, examples, exchange, faults, groups, lint, revocation, shippers, speed, stalls
from .clients import CODECS

SHORT = ["lint", "pages", "examples", "exchange"]


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/kafka/run")
    parser.add_argument("program")
    parser.add_argument("--short", action="store_true", help="use only kcat, confluent-kafka and kafkajs")
    parser.add_argument("checks", nargs="*", metavar="CHECK")
    args = parser.parse_intermixed_args()
    libraries = ["kcat", "confluent", "kafkajs"] if args.short else list(CODECS)
    checks: dict[str, Callable[[], None]] = {
        "lint": lint.check,
        "pages": examples.check_pages,
        "examples": lambda: examples.check(libraries),
        "exchange": lambda: exchange.check(libraries),
        "faults": faults.check,
        "groups": lambda: groups.check("range", ["java", "confluent", "aiokafka"]),
        "cooperative": lambda: groups.check("cooperative-sticky", ["confluent", "java", "kafka_python"]),
        "debezium": shippers.check_debezium,
        "rsyslog": shippers.check_rsyslog,
        "create": administration.check_creation,
        "refusals": administration.check_refusals,
        "revocation": revocation.check,
        "stalls": stalls.check,
        "figures": lambda: speed.check(200_000, is_enforced=False),
        "speed": lambda: speed.check(2_000_000, is_enforced=True),
    }
    known = SHORT if args.short else list(checks)
    if unknown := set(args.checks) - set(known):
        parser.error(f"there is no check {unknown.pop()}; the checks are {', '.join(known)}")
    failed = []
    for name in args.checks or [name for name in known if name != "speed"]:
        began, verdict = time.monotonic(), "ok"
        try:
            checks[name]()
        except SystemExit as failure:
            print(failure)
            verdict = "FAILED"
            failed.append(name)
        print(f"-- {name}: {verdict} after {time.monotonic() - began:.0f} s", flush=True)
    if failed:
        raise SystemExit(f"failed: {', '.join(failed)}")


main()

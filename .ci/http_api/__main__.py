"""Runs the selected checks of the HTTP API, and reports how long each one took."""

import argparse
import time
from collections.abc import Callable

from . import faults, generated, lint, manual, proxies, schema


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/http")
    parser.add_argument("program")
    parser.add_argument("--full", action="store_true", help="run the long forms of schema and faults")
    parser.add_argument("checks", nargs="*", metavar="CHECK", help="lint, manual, proxies, generated, schema or faults")
    args = parser.parse_intermixed_args()
    checks: dict[str, Callable[[], None]] = {
        "lint": lint.check,
        "manual": lambda: manual.check(args.program),
        "proxies": lambda: proxies.check(args.program),
        "generated": generated.check,
        "schema": lambda: schema.check(args.full),
        "faults": lambda: faults.check(faults.FULL if args.full else faults.SHORT),
    }
    if unknown := set(args.checks) - set(checks):
        parser.error(f"there is no check {unknown.pop()}; the checks are {', '.join(checks)}")
    for name in args.checks or checks:
        began = time.monotonic()
        checks[name]()
        print(f"-- {name}: ok after {time.monotonic() - began:.0f} s", flush=True)


main()

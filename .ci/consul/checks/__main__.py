"""Runs the selected cases, and reports how long each one took."""

import argparse
import os
import random
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from typing import NamedTuple

from local_agents import need

from . import compare, haproxy, latency, library, lint, load, nomad, prometheus, tools, traefik, upgrade


class Case(NamedTuple):
    check: Callable[[], None]
    tools: tuple[str, ...] = ()
    # A network namespace with only loopback confines the tools, the fixed ports and the packet filters.
    is_isolated: bool = True


def run_in_child(name: str, case: Case, args: argparse.Namespace) -> bool:
    options = [f"--seed={args.seed}", f"--requests={args.requests}", "--child", name]
    command = [sys.executable, "-u", "-m", "checks", args.program, *options]
    for tool in case.tools:
        print(tools.version(tool))
    if case.is_isolated:
        need({"ip": "iproute2", "nft": "nftables"})
        user = ["--map-root-user"] if os.geteuid() else []
        command = ["unshare", *user, "--net", "sh", "-c", 'ip link set lo up && exec "$@"', "sh", *command]
    began = time.monotonic()
    has_passed = subprocess.Popen(command).wait() == 0
    print(f"-- {name}: {'ok' if has_passed else 'FAILED'} after {time.monotonic() - began:.0f} s")
    return has_passed


def main() -> None:
    parser = argparse.ArgumentParser(prog=".ci/consul/run")
    parser.add_argument("program")
    parser.add_argument("--short", action="store_true", help="only the case `library`")
    parser.add_argument("--seed", type=int, default=random.randrange(10**6), help="compare: the seed of the requests")
    parser.add_argument("--requests", type=int, default=500, help="compare: their number")
    parser.add_argument("--child", help=argparse.SUPPRESS)
    parser.add_argument("cases", nargs="*", metavar="CASE")
    args = parser.parse_intermixed_args()
    cases = {
        "lint": Case(lint.check, is_isolated=False),
        "library": Case(library.check, is_isolated=False),
        "prometheus": Case(prometheus.check, ("prometheus",)),
        "traefik": Case(traefik.check, ("traefik",)),
        "haproxy": Case(haproxy.check),
        "nomad": Case(nomad.check, ("nomad",)),
        "compare": Case(lambda: compare.check(args.seed, args.requests), ("consul",)),
        "load": Case(load.check),
        "latency": Case(latency.check, ("consul",)),
        "upgrade": Case(upgrade.check, ("released",)),
    }
    if args.child:
        # An exception lets the fleet end its processes.
        signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
        cases[args.child].check()
        return
    if unknown := set(args.cases) - set(cases):
        parser.error(f"there is no case {unknown.pop()}; the cases are {', '.join(cases)}")
    names = args.cases or (["library"] if args.short else list(cases))
    if failed := [name for name in names if not run_in_child(name, cases[name], args)]:
        raise SystemExit(f"failed: {', '.join(failed)}")


main()

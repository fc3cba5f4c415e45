"""Runs the workload under faults, and reports the anomalies. `check` starts this module in a network namespace."""

import argparse
import random
import shutil
import subprocess
import tempfile
import time
from collections import Counter
from collections.abc import Iterable
from pathlib import Path

from local_agents import Fleet

from .agents import Agents
from .analysis import Anomaly, analyse
from .coverage import MINIMUMS, count_operations, too_rare
from .events import Event
from .nemesis import Nemesis
from .recreation import Recreation
from .recreation_analysis import ALLOWED, NAME, analyse_recreation
from .survivors import Survivors
from .workload import Workload

SHORT = ["trim", "drain", "stall", "majority"]
AFTER_UPGRADE = ["drain", "kill-leader", "trim"]


def report(history: list[Event], anomalies: Iterable[Anomaly]) -> bool:
    """Prints the first anomalies of each kind, and returns whether there is none."""
    found: Counter[str] = Counter()
    for it in sorted(anomalies, key=lambda it: it.event.ended):
        found[it.kind] += 1
        if found[it.kind] <= 3:
            print(f"{it.kind}: {it.event}; {it.detail}")
    counts = Counter(it.kind for it in history)
    kinds = (
        "fault",
        "deleted",
        "acked",
        "failed",
        "resent",
        "read",
        "assigned",
        "committed",
        "found",
        "moved",
        "reset",
    )
    print("events:", ", ".join(f"{it} {counts[it]:,}" for it in kinds if counts[it]))
    print("anomalies:", ", ".join(f"{it} {count:,}" for it, count in found.items()) or "none")
    return not found


def report_coverage(history: list[Event], args: argparse.Namespace) -> bool:
    """Prints how often the operations were checked, and returns whether that suffices."""
    counts = count_operations(history)
    print("checked:", ", ".join(f"{it} {counts[it]:,}" for it in MINIMUMS))
    # A run with selected faults may last only seconds.
    rare = [] if args.fault else too_rare(counts, args.minutes)
    if rare:
        print(f"incomplete: too few {', '.join(rare)}")
    return not rare


def report_recreation(history: list[Event]) -> bool:
    print(f"the topic {NAME}, which was deleted and created:")
    findings = list(analyse_recreation(history))
    allowed = Counter(it.kind for it in findings if it.kind in ALLOWED)
    print("as in Kafka:", ", ".join(f"{it} {allowed[it]:,}" for it in ALLOWED))
    return report(history, (it for it in findings if it.kind not in ALLOWED))


def run(nemesis: Nemesis, args: argparse.Namespace) -> bool:
    load, is_complete = nemesis.load, True
    faults = args.fault or (AFTER_UPGRADE if args.released else SHORT if args.short else list(nemesis.faults))
    if unknown := set(faults) - set(nemesis.faults):
        raise SystemExit(f"there is no fault {unknown.pop()}; the faults are {', '.join(nemesis.faults)}")
    try:
        load.wait_for_progress()
        if args.released:
            survivors = Survivors(load.agents)
            nemesis.upgrade(args.program)
            survivors.check_and_delete()
        if not args.short:
            nemesis.recreation = Recreation(load.agents, args.seed)
            nemesis.recreation.begin()
        end = time.monotonic() + 60 * args.minutes
        for fault in faults:
            nemesis.inject(fault)
        while time.monotonic() < end:
            for fault in nemesis.random.sample(faults, len(faults)):
                if time.monotonic() < end:
                    nemesis.inject(fault)
        if nemesis.recreation:
            nemesis.recreation.finish()
        if not args.short:
            # Restarted agents and new leaders must know what was deleted.
            nemesis.probe_trims()
        load.finish()
        if args.released:
            survivors.check_after_restart()
    except SystemExit as failure:
        print(f"incomplete: {failure}")
        is_complete = False
        for name in set(load.agents.ports) - set(load.agents.running()):
            load.agents.start(name)
    load.note_stored()
    is_valid = report(load.history, analyse(load.history))
    is_complete &= report_coverage(load.history, args)
    if nemesis.recreation:
        is_valid &= report_recreation(nemesis.recreation.history)
    return is_valid and is_complete


def save(fleet: Fleet, nemesis: Nemesis) -> None:
    folder = Path(tempfile.mkdtemp(prefix="kafka-history-"))
    for name, recorder in (("history", nemesis.load), ("recreation", nemesis.recreation)):
        if recorder:
            (folder / name).write_text("".join(f"{it}\n" for it in sorted(recorder.history, key=lambda it: it.ended)))
    for log in Path(fleet.home).glob("*.log"):
        shutil.copy(log, folder)
    print(f"the history and the logs are in {folder}")


def main() -> None:
    parser = argparse.ArgumentParser()
    parser.add_argument("program")
    parser.add_argument("--released", help="start with this program, and upgrade")
    parser.add_argument("--topics", choices=["streams", "own"], default="streams")
    parser.add_argument("--short", action="store_true")
    parser.add_argument("--minutes", type=float, default=0)
    parser.add_argument("--fault", action="append")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32))
    args = parser.parse_args()
    if subprocess.check_output(["ip", "link", "show", "up"]):
        raise SystemExit("this is not a new network namespace; use .ci/kafka/run")
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    print(f"seed {args.seed}", flush=True)
    with Fleet() as fleet:
        fleet.program = args.released or args.program
        load = Workload(Agents(fleet, args.topics), args.short)
        nemesis, is_valid = Nemesis(load, args.seed, args.short), False
        try:
            is_valid = run(nemesis, args)
        finally:
            if not is_valid:
                save(fleet, nemesis)
    raise SystemExit(not is_valid)


main()

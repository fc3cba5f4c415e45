"""Runs a table of named steps, for `stages.py`, `release-check` and `full-benchmarks`.

Each step is a shell command in a lane. The steps of one lane run in the order of the table, and the lanes run side by
side. A failed step stops only the steps that need it. The output of each step is kept in a file.
"""

import contextlib
import os
import re
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from pathlib import Path
from types import FrameType

ROOT = Path(__file__).resolve().parent.parent
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")

# The lane of the steps that depend on timing.
MAIN = "main"
# The lanes whose names start with this get only the processor time that the others leave.
IDLE = "idle"
POLL_SECONDS = 0.2
# How long an interrupted step has to stop its agents.
STOP_SECONDS = 30
# How the test harness of Rust, cargo-nextest, the checks with other clients, and Node.js report a failed test.
FAILED_TEST = re.compile(
    r"^(?:test (\S+) \.\.\. FAILED|---- (\S+) stdout ----"
    r"| +(?:FAIL|TIMEOUT|SIG[A-Z]+) \[[^]]*\] (?:\([^)]*\) )?\S+ (\S+)"
    r"|-- (\S+): FAILED after .*|\s*✖ (.+) \([\d.]+ms\))$",
    re.MULTILINE,
)


@dataclass(frozen=True)
class Step:
    name: str
    # A script for bash, which ends at the first command that fails.
    command: str
    lane: str = MAIN
    # The steps that must pass first. Selecting this step also selects them.
    needs: tuple[str, ...] = ()
    # The steps that must end first if they are selected.
    after: tuple[str, ...] = ()
    # The time after which the step is stopped. In an idle lane, it counts only while the main lane is done.
    minutes_max: float = float("inf")


class Verdict(StrEnum):
    PASSED = "passed"
    FAILED = "FAILED"
    TIMED_OUT = "TIMED OUT"
    INTERRUPTED = "interrupted"
    NOT_RUN = "NOT RUN"


@dataclass(frozen=True)
class Result:
    verdict: Verdict
    seconds: float = 0
    # Omits the processes that the step did not wait for.
    cpu_seconds: float = 0
    failed_tests: list[str] = field(default_factory=list)


def select(table: Sequence[Step], names: Sequence[str]) -> list[Step]:
    """Returns the steps with these names and all that they need, in the order of the table."""
    by_name = {step.name: step for step in table}
    if unknown := [name for name in names if name not in by_name]:
        print(f"error: there is no step '{unknown[0]}'; the argument `list` names them", file=sys.stderr)
        raise SystemExit(2)
    selected: set[str] = set()
    pending = list(names)
    while pending:
        name = pending.pop()
        selected.add(name)
        pending.extend(by_name[name].needs)
    return [step for step in table if step.name in selected]


def failed_tests(output: str) -> list[str]:
    names = ("".join(groups) for groups in FAILED_TEST.findall(output))
    return list(dict.fromkeys(names))


class Runner:
    """Runs `steps`, and keeps their output in `logs`. Calls `on_result` as soon as a step has ended."""

    def __init__(self, steps: Sequence[Step], logs: Path, on_result: Callable[[Step, Result], None] | None = None):
        self.steps = steps
        self.logs = logs
        self.on_result = on_result
        self.results: dict[str, Result] = {}
        self.ended = {step.name: threading.Event() for step in steps}
        self.is_interrupted = False
        self.began = time.monotonic()
        self.output_lock = threading.Lock()
        # Only the output of one lane can be shown as it is written.
        self.is_live = len({step.lane for step in steps}) == 1

    def run(self) -> dict[str, Result]:
        self.logs.mkdir(parents=True, exist_ok=True)
        for number in (signal.SIGINT, signal.SIGTERM):
            signal.signal(number, self.interrupt)
        lanes = [threading.Thread(target=self.run_lane, args=(lane,)) for lane in {step.lane for step in self.steps}]
        for lane in lanes:
            lane.start()
        for lane in lanes:
            lane.join()
        return {step.name: self.results.get(step.name, Result(Verdict.NOT_RUN)) for step in self.steps}

    def interrupt(self, _number: int, _frame: FrameType | None) -> None:
        self.is_interrupted = True

    def run_lane(self, lane: str) -> None:
        steps = [step for step in self.steps if step.lane == lane]
        try:
            for step in steps:
                if self.wait_for_turn(step):
                    result = self.results[step.name] = self.run_step(step)
                    if self.on_result:
                        with self.output_lock:
                            self.on_result(step, result)
                self.ended[step.name].set()
        finally:
            # After an exception, the other lanes must not wait for these steps.
            for step in steps:
                self.ended[step.name].set()

    def wait_for_turn(self, step: Step) -> bool:
        """Waits for the steps that precede `step`, and returns whether it should run."""
        for name in (*step.needs, *step.after):
            if name in self.ended:
                self.ended[name].wait()
        needed = [self.results.get(name) for name in step.needs]
        return not self.is_interrupted and all(result and result.verdict == Verdict.PASSED for result in needed)

    def run_step(self, step: Step) -> Result:
        self.show(f"\n== {step.name} begins after {(time.monotonic() - self.began) / 60:.1f} min\n".encode())
        policy = ["chrt", "--idle", "0"] if step.lane.startswith(IDLE) else []
        command = [*policy, "bash", "-euo", "pipefail", "-c", step.command]
        path = self.logs / f"{step.name}.log"
        began = time.monotonic()
        with path.open("wb") as log, path.open("rb") as reader:
            process = subprocess.Popen(
                command, cwd=ROOT, stdin=subprocess.DEVNULL, stdout=log, stderr=log, process_group=0
            )
            verdict, cpu_seconds = self.supervise(step, process, lambda: self.show(reader.read()))
            seconds = time.monotonic() - began
            title = "" if self.is_live else f"\n== the output of {step.name}\n"
            self.show(title.encode() + reader.read() + f"== {step.name}: {verdict} after {seconds:.0f} s\n".encode())
        tests = [] if verdict == Verdict.PASSED else failed_tests(path.read_text(errors="replace"))
        return Result(verdict, seconds, cpu_seconds, tests)

    def supervise(
        self, step: Step, process: subprocess.Popen[bytes], show_output: Callable[[], None]
    ) -> tuple[Verdict, float]:
        """Waits for the process of `step`, or stops it. Returns the verdict and the CPU time."""
        stopped_as: Verdict | None = None
        deadline = time.monotonic() + 60 * step.minutes_max
        while True:
            pid, status, usage = os.wait4(process.pid, os.WNOHANG)
            if pid:
                break
            now = time.monotonic()
            if stopped_as:
                if now > deadline:
                    os.killpg(process.pid, signal.SIGKILL)
            elif self.is_interrupted or now > deadline:
                stopped_as = Verdict.INTERRUPTED if self.is_interrupted else Verdict.TIMED_OUT
                deadline = now + STOP_SECONDS
                # Agents have process groups of their own. The tests and scripts stop them on SIGINT.
                os.killpg(process.pid, signal.SIGINT)
            elif step.lane.startswith(IDLE) and not self.is_main_lane_done():
                deadline = now + 60 * step.minutes_max
            if self.is_live:
                show_output()
            time.sleep(POLL_SECONDS)
        process.returncode = os.waitstatus_to_exitcode(status)
        # What a step leaves running would disturb the later ones.
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGTERM)
        verdict = stopped_as or (Verdict.FAILED if process.returncode else Verdict.PASSED)
        return verdict, usage.ru_utime + usage.ru_stime

    def is_main_lane_done(self) -> bool:
        return all(self.ended[step.name].is_set() for step in self.steps if step.lane == MAIN)

    def show(self, output: bytes) -> None:
        with self.output_lock:
            sys.stdout.buffer.write(output)
            sys.stdout.buffer.flush()


def report(results: dict[str, Result], remark: Callable[[str], str] = lambda _: "") -> bool:
    """Prints the time and the verdict of each step, and then the failed tests. Returns whether all steps passed."""
    width = max(len(name) for name in ["step", *results])
    print(f"\n{'step':{width}}  {'time':>7}  {'CPU':>7}")
    for name, result in results.items():
        times = f"{result.seconds:5.0f} s  {result.cpu_seconds:5.0f} s"
        print(f"{name:{width}}  {times}  {result.verdict}{remark(name)}")
    for name, result in results.items():
        for test in result.failed_tests:
            print(f"failed in {name}: {test}")
    failed = [name for name, result in results.items() if result.verdict != Verdict.PASSED]
    print(f"not passed: {' '.join(failed)}" if failed else "all steps passed")
    return not failed


def print_table(table: Sequence[Step]) -> None:
    # End quietly in a pipe to `head`.
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    for step in table:
        needs = f"; needs {', '.join(step.needs)}" if step.needs else ""
        print(f"{step.name} (lane {step.lane}{needs})")
        for line in step.command.strip().splitlines():
            print(f"    {line.strip()}")


def main(table: Sequence[Step], logs: Path, usage: str | None) -> None:
    """Runs the steps that the command line names, by default all."""
    names = sys.argv[1:]
    if names in (["-h"], ["--help"]):
        return print(usage)
    if names == ["list"]:
        return print_table(table)
    runner = Runner(select(table, names) if names else table, logs)
    has_passed = report(runner.run())
    print(f"{time.monotonic() - runner.began:.0f} s in all; the output of each step is in {logs}")
    raise SystemExit(0 if has_passed else 1)

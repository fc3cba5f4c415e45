"""Runs the shell blocks of the README and the manual, and the programs in `examples/kafka`."""

import os
import re
import shutil
import sys
from pathlib import Path

from local_agents import ROOT, Fleet, free_port, wait_for

from .clients import JAVA, Process, expect_equal
from .cluster import three_agents


def paste(page: str, greetings: int) -> None:
    """Runs the page's shell block with kcat, with free ports. It must print `hello` this many times."""
    (block,) = [it for it in re.findall(r"```sh\n(.*?)```", Path(ROOT, page).read_text(), re.S) if "kcat" in it]
    with Fleet() as fleet:
        os.mkdir(programs := f"{fleet.home}/bin")
        os.symlink(fleet.program, f"{programs}/quorate")
        environment = {**fleet.environment, "QUORATE_BIND": "127.0.0.1:0", "TMPDIR": fleet.home}
        environment["PATH"] = f"{programs}:{environment['PATH']}"
        script = "trap 'kill $!; wait' EXIT\n" + block.replace("9092", str(free_port()))
        shell = Process(fleet, "pasted", ["bash", "-e", "-o", "pipefail", "-c", script], environment)
        shell.finish()
        if sum(line.endswith("hello") for line in shell.lines()) != greetings:
            raise SystemExit(f"the block of {page} printed {shell.lines()}")


def check_pages() -> None:
    paste("docs/kafka.md", 2)
    paste("README.md", 1)


def run(library: str) -> None:
    with three_agents() as cluster:
        home = cluster.fleet.home
        # Node.js looks for packages beside the script.
        os.symlink(f"{ROOT}/.ci/kafka/node_modules", f"{home}/node_modules")
        command = {
            "confluent": [sys.executable, f"{ROOT}/examples/kafka/client.py"],
            "kafkajs": ["node", shutil.copy(f"{ROOT}/examples/kafka/client.mjs", home)],
            "java": [*JAVA, "Client"],
        }[library]
        example = Process(cluster.fleet, f"example-{library}", command, cluster.environment())
        wait_for(f"{example.name} prints its record", lambda: "0 paid" in example.lines())
        stored = [(it["key"], it["value"]) for it in cluster.tail("--stream", "orders")]
        expect_equal(example.name, stored, [("order-1", "paid")])


def check(libraries: list[str]) -> None:
    for library in libraries:
        if library in ("confluent", "kafkajs", "java"):
            run(library)

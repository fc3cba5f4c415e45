"""Lints and type checks of the examples and of these scripts. `run` compiles the Java files with all lints."""

import glob
import os
import subprocess
import sys

from local_agents import ROOT

HERE = ".ci/kafka"


def check() -> None:
    clients = [*glob.glob(f"{HERE}/drivers/*.py", root_dir=ROOT), "examples/kafka/client.py"]
    ruff = ["--no-cache", "--line-length=120", "--target-version=py311", f"{HERE}/checks", *clients]
    mypy = ["mypy", "--strict", f"--cache-dir={sys.prefix}/mypy-cache"]
    # With `.ci` in the search path, this directory would hide the package `kafka`.
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONPATH"}
    for command in (
        ["shellcheck", f"{HERE}/run"],
        [
            "ruff",
            "check",
            "--config=lint.isort.known-first-party=['local_agents']",
            "--extend-select=B,E,I,UP,SIM",
            *ruff,
        ],
        ["ruff", "format", "--diff", *ruff],
        [*mypy, ".ci/local_agents.pyi", f"{HERE}/checks"],
        # kafka-python and aiokafka have no types.
        [*mypy, "--disable-error-code=import-untyped", *clients],
        ["eslint", "--config", f"{HERE}/eslint.config.js", "--max-warnings", "0", f"{HERE}/drivers", "examples/kafka"],
        ["tsc", "--project", HERE],
    ):
        if subprocess.run(command, cwd=ROOT, env=environment).returncode:
            raise SystemExit(f"failed: {' '.join(command)}")

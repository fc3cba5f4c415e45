"""Lints and type checks of the examples and of these scripts."""

import subprocess
import sys

from local_agents import ROOT

PYTHON = [
    "examples/http/client.py",
    ".ci/http_api",
    ".ci/http-bench",
    ".ci/elections",
    ".ci/failover",
]
GO = "examples/http/client.go"


def check() -> None:
    ruff = ["--no-cache", "--line-length=120", "--target-version=py311"]
    for command in (
        ["ruff", "check", *ruff, "--config=src=['.ci']", "--extend-select=B,E,I,UP,SIM", *PYTHON],
        ["ruff", "format", "--diff", *ruff, *PYTHON],
        ["mypy", "--strict", "--scripts-are-modules", f"--cache-dir={sys.prefix}/mypy-cache", *PYTHON],
        ["go", "vet", GO],
    ):
        if subprocess.run(command, cwd=ROOT).returncode:
            raise SystemExit(f"failed: {' '.join(command)}")
    if difference := subprocess.check_output(["gofmt", "-d", GO], cwd=ROOT, text=True):
        raise SystemExit(difference)

"""Lints and type checks of these scripts."""

import subprocess
import sys

from local_agents import ROOT, need

HERE = ".ci/consul"


def check() -> None:
    need({"shellcheck": "shellcheck"})
    ruff = ["--no-cache", "--line-length=120", "--target-version=py311", f"{HERE}/checks"]
    for command in (
        ["pip", "install", "-q", "--disable-pip-version-check", "--only-binary=:all:", "ruff==0.14.0", "mypy==2.5.0"],
        ["shellcheck", f"{HERE}/run"],
        [
            "ruff",
            "check",
            "--config=src=['.ci']",
            "--config=lint.isort.known-third-party=['consul']",
            "--extend-select=B,E,I,UP,SIM",
            *ruff,
        ],
        ["ruff", "format", "--diff", *ruff],
        [
            "mypy",
            "--strict",
            "--no-namespace-packages",
            f"--cache-dir={sys.prefix}/mypy-cache",
            ".ci/local_agents.pyi",
            f"{HERE}/checks",
        ],
    ):
        if subprocess.run(command, cwd=ROOT).returncode:
            raise SystemExit(f"failed: {' '.join(command)}")

"""Records what librdkafka and the Java client observe under faults, and checks it against Kafka's guarantees."""

import os
import subprocess
import sys


def check(program: str, *args: str) -> None:
    """Runs `__main__.py` in a network namespace of its own, where its packet filters affect nothing else."""
    user = ["--map-root-user"] if os.geteuid() else []
    if subprocess.run(["unshare", *user, "--net", sys.executable, "-m", __name__, program, *args]).returncode:
        raise SystemExit("the history has anomalies or is incomplete")


def check_analysis(module: str) -> None:
    if subprocess.run([sys.executable, "-m", "unittest", "-q", f"{__name__}.test_{module}"]).returncode:
        raise SystemExit("a test of the analysis failed")

"""Runs applications of Quix Streams against `agent --dev`."""

import json
import os
import re
import sys
from importlib.metadata import distributions

from local_agents import Fleet, free_port, wait_for

from .clients import DRIVERS, Process, expect_equal


def start_agent(fleet: Fleet, port: str, *options: str) -> dict[str, str]:
    """Returns the environment of an application."""
    environment = {**fleet.environment, "TMPDIR": fleet.home, "PYTHONPATH": os.environ["QUIX_PATH"]}
    command = [fleet.program, "agent", "--dev", "--bind", "127.0.0.1:0", "--kafka", port, *options]
    fleet.run("dev", command, env=environment)
    fleet.quorate("members", "--wait", "leader", "--timeout", "60s")
    return environment


def check_window() -> None:
    """Records belong to the windows of their producer's timestamps."""
    port = str(free_port())
    with Fleet() as fleet:
        environment = start_agent(fleet, port, "--kafka-topics", "own")
        times = [f"2020-06-01T{it}Z" for it in ("12:10", "12:50", "13:05")]
        command = ["env", "-C", fleet.home, sys.executable, f"{DRIVERS}/window_quix.py", f"127.0.0.1:{port}", *times]
        application = Process(fleet, "quix", command, environment)
        application.wait_for_lines(len(times))
        expected = ["2020-06-01T12:00 1", "2020-06-01T12:00 2", "2020-06-01T13:00 1"]
        expect_equal("the windows and their counts", application.lines(), expected)
        application.stop()
        print("a tumbling window of Quix Streams put three records stamped in 2020 into their hours of 2020")


def check() -> None:
    """Runs the example from the package description. Only the broker's port is changed."""
    installed, port = os.environ["QUIX_PATH"], str(free_port())
    (package,) = distributions(name="quixstreams", path=[installed])
    (example,) = re.findall(r"```python\n(.*?)```", package.metadata["Description"], re.S)
    with Fleet() as fleet:
        environment = start_agent(fleet, port)
        command = ["env", "-C", fleet.home, sys.executable, "-c", example.replace("9092", port)]
        application = Process(fleet, "quix", command, environment)
        # It must create its topics itself, before they have records.
        wait_for("the application starts", lambda: application.lines() or "incoming messages" in application.log())

        def alerts() -> list[str]:
            # The application begins at the end of the stream, so it misses the records before its first fetch.
            fleet.quorate("append", '{"temperature": 100}', "--stream", "temperature-celsius")
            return fleet.quorate("tail", "--stream", "temperature-alerts", "--format", "json").splitlines()

        alert = json.loads(wait_for("the application writes an alert", alerts)[0])
        expect_equal("the alert", [alert["value"]], [{"temperature_F": 212}])
        application.stop()
        print(f"the example of Quix Streams {package.version} created its topics and transformed a record")

"""Runs the example from the package description of Quix Streams. Only the broker's port is changed."""

import json
import os
import re
import sys
from importlib.metadata import distributions

from local_agents import Fleet, free_port, wait_for

from .clients import Process, expect_equal


def check() -> None:
    installed, port = os.environ["QUIX_PATH"], str(free_port())
    (package,) = distributions(name="quixstreams", path=[installed])
    (example,) = re.findall(r"```python\n(.*?)```", package.metadata["Description"], re.S)
    with Fleet() as fleet:
        environment = {**fleet.environment, "TMPDIR": fleet.home, "PYTHONPATH": installed}
        fleet.run("dev", [fleet.program, "agent", "--dev", "--bind", "127.0.0.1:0", "--kafka", port], env=environment)
        fleet.quorate("members", "--wait", "leader", "--timeout", "60s")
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

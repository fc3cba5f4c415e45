"""Runs the manual's recipes for nginx and HAProxy while an agent is cut off, and while all agents restart.

The recipes name addresses, so this runs in its own network namespace.
"""

import contextlib
import http.client
import json
import subprocess
import sys
import threading
import time
from pathlib import Path

from local_agents import Fleet, wait_for

from .manual import BALANCER, PROXY, UNSHARE, code_of, start_nginx

PORTS = {"nginx": 8080, "HAProxy": 8081}
AGENTS = {f"n{number}": f"10.73.0.{number}" for number in (1, 2, 3)}
NEW_KEY = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 1"
SETUP = f"""
ip link set lo up
for host in {" ".join(AGENTS.values())}; do ip address add $host/32 dev lo; done
# Rules that drop packets must come before the local routes.
ip rule add pref 100 lookup local
ip rule del pref 0
mkdir api
{NEW_KEY} -subj /CN=authority -keyout ca.key -out ca.pem
{NEW_KEY} -subj /CN=api -keyout api/key.pem -out api/cert.pem -CA ca.pem -CAkey ca.key \\
    -addext subjectAltName=DNS:api.example.com -addext basicConstraints=CA:false
"""


class EventSource:
    """Follows the log as a browser does: it reconnects after a broken stream, and gives up after an error status."""

    def __init__(self, port: int, headers: dict[str, str]) -> None:
        self.port, self.headers = port, headers | {"Accept": "text/event-stream"}
        self.values: list[int] = []
        self.connections = 0
        self.failure = ""
        threading.Thread(target=self.run, daemon=True).start()

    def run(self) -> None:
        while not self.failure:
            connection = http.client.HTTPConnection("127.0.0.1", self.port, timeout=60)
            with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
                connection.request("GET", "/v1/records/follow?offset=start&timeout=1s", headers=self.headers)
                self.read(connection.getresponse())
            time.sleep(0.2)

    def read(self, response: http.client.HTTPResponse) -> None:
        if (response.status, response.headers.get_content_type()) != (200, "text/event-stream"):
            self.failure = f"status {response.status} with {response.headers.get_content_type()}"
            return
        self.connections += 1
        event: dict[str, str] = {}
        for line in response:
            if line != b"\n":
                name, _, value = line.decode().partition(":")
                event[name] = value.strip()
                continue
            if "id" in event:
                self.headers["Last-Event-ID"] = event["id"]
            if "data" in event and "event" not in event:
                self.values.append(json.loads(event["data"])["value"])
            event = {}


def status_of(port: int, method: str, headers: dict[str, str], body: str | None = None) -> int:
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
    with contextlib.closing(connection), contextlib.suppress(OSError, http.client.HTTPException):
        connection.request(method, "/v1/records?timeout=2s", body, headers)
        return connection.getresponse().status
    return 0


class Trial:
    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.written: list[int] = []
        self.start_agents()
        token = fleet.ask("n1", "token", "create", "api", "app", "--role", "append", "--timeout", "60s").strip()
        self.headers = {"Authorization": f"Bearer {token}"}
        Path(fleet.home, "haproxy.cfg").write_text(code_of(BALANCER))
        fleet.run("haproxy", ["haproxy", "-db", "-f", "haproxy.cfg"], cwd=fleet.home)
        start_nginx(fleet, code_of(PROXY))
        self.wait_for_reads()
        # A proxy chooses the agents in turn, so each agent gets a stream.
        self.sources = {(name, n): EventSource(port, self.headers) for name, port in PORTS.items() for n in range(3)}

    def start_agents(self) -> None:
        for name, host in AGENTS.items():
            self.fleet.agent(name, "--api", f"{host}:7381", "--api-certs", f"{self.fleet.home}/api")
        for name in AGENTS:
            self.fleet.ask(name, "members", "--wait", "leader,voters=3", "--timeout", "60s")

    def wait_for_reads(self) -> None:
        """Waits until twice as many reads in a row succeed as there are agents."""
        for name, port in PORTS.items():

            def all_succeed(port: int = port) -> bool:
                return all(status_of(port, "GET", self.headers) == 200 for _ in range(2 * len(AGENTS)))

            wait_for(f"{name} serves every read", all_succeed)

    def append(self, port: int) -> None:
        value = len(self.written)
        headers = self.headers | {"Idempotency-Key": str(value)}
        wait_for("an append succeeds", lambda: status_of(port, "POST", headers, str(value)) == 200)
        self.written.append(value)

    def check(self) -> None:
        """Checks that both proxies serve reads, appends and their streams."""
        self.wait_for_reads()
        for port in PORTS.values():
            self.append(port)
        sources = self.sources.values()
        wait_for("the streams catch up", lambda: all(it.failure or it.values == self.written for it in sources))
        if failures := {name: source.failure for name, source in self.sources.items() if source.failure}:
            raise SystemExit(f"an EventSource has given up: {failures}")

    def drop_packets(self, agent: str, action: str) -> None:
        port = self.fleet.address(agent).rpartition(":")[2]
        for end in ("sport", "dport"):
            subprocess.run(f"ip rule {action} pref 50 ipproto udp {end} {port} blackhole".split(), check=True)


def run_inside() -> None:
    with Fleet() as fleet:
        subprocess.run(["bash", "-ec", SETUP], cwd=fleet.home, check=True)
        trial = Trial(fleet)
        trial.check()
        trial.drop_packets("n1", "add")
        trial.check()
        trial.drop_packets("n1", "del")
        for agent in AGENTS:
            fleet.kill(agent)
        before = [(source, source.connections) for source in trial.sources.values()]
        wait_for("the streams reconnect", lambda: all(it.failure or it.connections > count for it, count in before))
        trial.start_agents()
        trial.check()


def check(program: str) -> None:
    if subprocess.run([*UNSHARE, sys.executable, "-m", __name__, program]).returncode:
        raise SystemExit("the recipes for proxies failed")


if __name__ == "__main__":
    run_inside()

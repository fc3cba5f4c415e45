"""Agents that serve the HTTP API on loopback and require tokens."""

import http.client
import json
from typing import Any

from local_agents import Fleet, free_port, wait_for


def request(port: int, method: str, target: str, token: str, body: bytes | None = None) -> tuple[int, Any]:
    """Sends one request on a new connection, and returns the status and the JSON of the response."""
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=30)
    try:
        connection.request(method, target, body, {"Authorization": f"Bearer {token}"})
        response = connection.getresponse()
        return response.status, json.load(response)
    finally:
        connection.close()


class Cluster:
    """Voters that keep their API ports when they are restarted."""

    def __init__(self, fleet: Fleet, voters: int, *args: str) -> None:
        self.fleet, self.args = fleet, args
        self.ports = {f"n{number}": free_port() for number in range(1, voters + 1)}
        for name in self.ports:
            self.start(name)
        self.wait_for_voters()

    def start(self, name: str) -> None:
        self.fleet.agent(name, "--api", f"127.0.0.1:{self.ports[name]}", *self.args)

    def wait_for_voters(self) -> None:
        """Waits until every agent runs, votes and knows a leader."""
        condition = f"leader,alive={len(self.ports)},voters={len(self.ports)}"
        for name in self.ports:
            self.fleet.ask(name, "members", "--wait", condition, "--timeout", "60s")

    def leader(self) -> str:
        return str(wait_for("there is a leader", lambda: self.fleet.status("n1")["leader"]))

    def term(self) -> int:
        return int(self.fleet.status("n1")["term"])

    def token(self, name: str, role: str = "append") -> str:
        """Creates an API token, and waits until every agent accepts it."""
        create = ["token", "create", "api", name, "--role", role]
        token = wait_for("a token is created", lambda: self.fleet.ask("n1", *create, check=False).strip())
        wait_for(
            "all agents accept the token",
            lambda: all(request(port, "GET", "/v1/records?limit=1", token)[0] == 200 for port in self.ports.values()),
        )
        return token

    def command(self, name: str, *args: str) -> list[str]:
        """Returns the command line of `quorate ARGS` as an administrator at one agent."""
        fleet = self.fleet
        return [fleet.program, "--addr", fleet.address(name), "--certs", f"{fleet.home}/pki/admin", *args]

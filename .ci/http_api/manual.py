"""Runs the code blocks of docs/http.md as written: over plain HTTP, over TLS, and behind nginx.

The blocks name ports and an address, so each of the three runs has its own network namespace.
"""

import json
import os
import re
import subprocess
import sys
from dataclasses import dataclass
from pathlib import Path

from local_agents import ROOT, Fleet, wait_for

from .browser import Browser

UNSHARE = ["unshare", "--net", *([] if os.geteuid() == 0 else ["--map-root-user"])]
PAGE_PORT = 8000
NGINX = """
daemon off; pid nginx.pid; error_log stderr; user root;
events {}
http {
    access_log off;
    client_body_temp_path body; proxy_temp_path proxy; fastcgi_temp_path f; uwsgi_temp_path u; scgi_temp_path s;
    RECIPE
}
"""
DEV_SETUP = """
quorate agent --dev --api 7381 &
quorate members --wait leader
export API_URL=http://localhost:7381 API_TOKEN=$(quorate token create api shop --role append)
"""


@dataclass(frozen=True)
class Case:
    """The block that contains `marker`, and a pattern that its output must match."""

    language: str
    marker: str
    output: str
    # The block follows the log until it is stopped.
    endless: bool = False
    needs_dev: bool = False


QUICK_START = Case("sh", "quorate agent --dev --api", r'"first":0.*"at_end":true.*data: ?{.*"total":42', endless=True)
TLS_SETUP = Case("sh", "quorate agent --token-file", r'"leader":"n1"')
PROXY = Case("nginx", "proxy_pass", "")
BALANCER = Case("haproxy", "backend", "")
CASES = [
    Case("sh", "Idempotency-Key: order-17", r'"deduped":false.*"deduped":true'),
    Case("sh", "/v1/producers/open", r'"first":1,"last":2'),
    Case("sh", "page=", r'"total":42.*"total":7.*"total":9'),
    Case("sh", "/v1/consumers/", r'"total":42.*"total":9.*"lag":0'),
    Case("sh", "If-Match", r'"revision".*"revision".*green'),
    Case("sh", "locks/acquire", r'"first":\d+'),
    Case("sh", "quorate topic create", r'"shard":[1-9].*"key":"alice"'),
    Case("python", "import requests", r"appended at (\d+).*\n\1 {'total': 42}", endless=True),
    Case("go", "package main", r'200 OK.*"total":42.*"at_end":true'),
    Case("js", "await fetch", r'appended at (\d+).*\n\1 {"total":42}', endless=True),
    Case("js", "new EventSource", r'0 {"total":42}', endless=True, needs_dev=True),
]


def blocks(page: str) -> list[tuple[str, str]]:
    return re.findall(r"^```(\w+)\n(.*?)^```$", Path(ROOT, page).read_text(), re.MULTILINE | re.DOTALL)


def code_of(case: Case, page: str = "docs/http.md") -> str:
    found = [code for language, code in blocks(page) if language == case.language and case.marker in code]
    if len(found) != 1:
        raise SystemExit(f"{page} has {len(found)} blocks with {case.marker!r}")
    return found[0]


def start_nginx(fleet: Fleet, recipe: str) -> None:
    Path(fleet.home, "nginx.conf").write_text(NGINX.replace("RECIPE", recipe))
    fleet.run("nginx", ["nginx", "-e", "stderr", "-p", fleet.home, "-c", "nginx.conf"])
    wait_for("nginx listens", Path(fleet.home, "nginx.pid").exists)


class Terminal:
    """A directory and an environment in which blocks are run one after another."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet, self.browser = fleet, Browser(fleet, PAGE_PORT)
        Path(fleet.home, "bin").mkdir()
        Path(fleet.home, "bin/quorate").symlink_to(fleet.program)
        # An error response fails the block.
        Path(fleet.home, ".curlrc").write_text("fail-with-body\nno-progress-meter\n")
        self.environment = {
            "PATH": f"{fleet.home}/bin:{os.environ['PATH']}",
            "HOME": fleet.home,
            "TMPDIR": fleet.home,
            "GOCACHE": subprocess.check_output(["go", "env", "GOCACHE"], text=True).strip(),
            "PYTHONUNBUFFERED": "1",
            "QUORATE_RUNTIME_DIR": fleet.environment["QUORATE_RUNTIME_DIR"],
            "QUORATE_TIMEOUT": "50s",
            "QUORATE_API_ORIGIN": self.browser.origin,
        }

    def set_up(self, case: Case, code: str) -> None:
        """Runs a block that starts an agent. The agent keeps running, and later blocks get the exported variables."""
        self.run(case, f"{code}\nenv -0 >environment; echo; echo set up; wait", until="set up\n")
        variables = Path(self.fleet.home, "environment").read_text().split("\0")[:-1]
        self.environment = dict(variable.split("=", 1) for variable in variables)

    def paste(self, case: Case, code: str) -> None:
        if case.language == "js":
            self.browse(case, code)
            return
        name = self.run(case, code, until=case.output if case.endless else None)
        if case.endless:
            self.fleet.kill(name)
        else:
            self.fleet.started.pop(name)

    def run(self, case: Case, code: str, until: str | None) -> str:
        """Runs a block to its end, or until its output matches `until`. Returns the name of its process."""
        name = f"block-{len(list(Path(self.fleet.home).glob('block-*.log')))}"
        if case.language == "go":
            Path(self.fleet.home, "main.go").write_text(code)
        command = {
            "sh": ["bash", "-e", "-o", "pipefail", "-c", code],
            "python": [sys.executable, "-c", code],
            "go": ["go", "run", "main.go"],
        }[case.language]
        process = self.fleet.run(name, command, cwd=self.fleet.home, env=self.environment, stdin=subprocess.DEVNULL)

        def prints(pattern: str) -> bool:
            return bool(re.search(pattern, self.fleet.log(name), re.DOTALL))

        wait_for(f"the block with {case.marker!r} ran", lambda: process.poll() is not None or until and prints(until))
        if process.returncode != (None if until else 0) or not prints(case.output):
            raise SystemExit(f"this block exited with {process.returncode}, and should print {case.output}:\n{code}")
        return name

    def browse(self, case: Case, code: str) -> None:
        constants = "".join(f"const {it} = {json.dumps(self.environment[it])};\n" for it in ("API_URL", "API_TOKEN"))
        self.browser.open(constants + code, self.environment.get("SSL_CERT_FILE"))

        def matches() -> bool:
            output = "\n".join(self.browser.lines)
            if "uncaught" in output:
                raise SystemExit(f"{code}\n{output}")
            return bool(re.search(case.output, output, re.DOTALL))

        wait_for(f"the block with {case.marker!r} logs {case.output}", matches)
        self.browser.close()

    def start_nginx(self) -> None:
        """Adapts the recipe to the one development agent, which serves plain HTTP."""
        recipe = re.sub(r"10\.73\.0\.\d", "127.0.0.1", code_of(PROXY)).replace("https:", "http:")
        start_nginx(self.fleet, re.sub(r"proxy_ssl_.*", "", recipe))
        self.environment["API_URL"] = "http://localhost:8080"

    def run_examples(self) -> None:
        """Appends with the examples, which name their CA file themselves."""
        ca_file = self.environment.get("SSL_CERT_FILE", "")
        for example in (f"python {ROOT}/examples/http/client.py", f"go run {ROOT}/examples/http/client.go"):
            code = f"echo hello | env -u SSL_CERT_FILE API_CA_FILE={ca_file} {example} append greetings"
            self.paste(Case("sh", example, r"^\d+\n$"), code)


def run_inside(way: str) -> None:
    for command in ("ip link set lo up", "ip address add 10.73.0.1/32 dev lo"):
        subprocess.run(command.split(), check=True)
    with Fleet() as fleet:
        terminal = Terminal(fleet)
        if way.endswith(".md"):
            terminal.paste(QUICK_START, code_of(QUICK_START, way))
            return
        if way == "tls":
            terminal.set_up(TLS_SETUP, code_of(TLS_SETUP))
        else:
            terminal.set_up(Case("sh", "--dev", ""), DEV_SETUP)
        if way == "nginx":
            terminal.start_nginx()
        for case in CASES:
            if not (case.needs_dev and way == "tls"):
                terminal.paste(case, code_of(case))
        terminal.run_examples()


def check(program: str) -> None:
    tested = [code_of(case) for case in (QUICK_START, TLS_SETUP, PROXY, BALANCER, *CASES)]
    for language, code in blocks("docs/http.md"):
        if language not in ("json", "text") and code not in tested:
            raise SystemExit(f"add a case to {__file__} for this block:\n{code}")
    ways = ["docs/tutorial.md", "docs/http.md", "plain", "tls", "nginx"]
    runs = {way: subprocess.Popen([*UNSHARE, sys.executable, "-m", __name__, program, way]) for way in ways}
    if failed := [way for way, run in runs.items() if run.wait()]:
        raise SystemExit(f"the manual's blocks failed: {', '.join(failed)}")


if __name__ == "__main__":
    run_inside(sys.argv[2])

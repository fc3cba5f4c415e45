"""Runs a script in headless Chromium, and collects what it logs."""

import http.server
import os
import subprocess
import tempfile
import threading

from local_agents import Fleet

# The page posts its log to its own origin, in order.
PAGE = """<!doctype html>
<script>
let queue = [], sending = false;
console.log = async (...parts) => {
  queue.push(parts.map((part) => (typeof part === "string" ? part : JSON.stringify(part))).join(" ") + "\\n");
  if (sending) return;
  sending = true;
  while (queue.length) await fetch("/", { method: "POST", body: queue.splice(0).join("") });
  sending = false;
};
onerror = (message) => console.log(`uncaught: ${message}`);
onunhandledrejection = (event) => console.log(`uncaught: ${event.reason}`);
</script>
<script type="module">SCRIPT</script>
"""


class Browser:
    """A web server for one page at `origin`, and a Chromium that shows it."""

    def __init__(self, fleet: Fleet, port: int = 0) -> None:
        self.fleet = fleet
        self.script = ""
        self.lines: list[str] = []
        browser = self

        class Handler(http.server.BaseHTTPRequestHandler):
            def do_GET(self) -> None:
                self.respond(PAGE.replace("SCRIPT", browser.script).encode())

            def do_POST(self) -> None:
                browser.lines += self.rfile.read(int(self.headers["Content-Length"])).decode().splitlines()
                self.respond(b"")

            def respond(self, body: bytes) -> None:
                self.send_response(200)
                self.send_header("Content-Type", "text/html; charset=utf-8")
                self.end_headers()
                self.wfile.write(body)

            def log_message(self, *_: object) -> None:
                pass

        server = http.server.ThreadingHTTPServer(("127.0.0.1", port), Handler)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        self.origin = f"http://localhost:{server.server_port}"

    def open(self, script: str, ca_file: str | None = None) -> None:
        """Starts Chromium with a new profile, which also trusts the authority in `ca_file`."""
        self.script, self.lines = script, []
        home = tempfile.mkdtemp(dir=self.fleet.home)
        if ca_file:
            os.makedirs(f"{home}/.pki/nssdb")
            certutil = ["certutil", "-d", f"sql:{home}/.pki/nssdb"]
            subprocess.run([*certutil, "-N", "--empty-password"], check=True)
            subprocess.run([*certutil, "-A", "-n", "cluster", "-t", "C,,", "-i", ca_file], check=True)
        # The sandbox does not start as root. The other flags keep Chromium from contacting its vendor.
        flags = ["--headless", "--no-sandbox", "--disable-gpu", "--no-first-run", "--no-proxy-server"]
        flags += ["--disable-background-networking", "--disable-component-update"]
        flags += ["--host-resolver-rules=MAP * ~NOTFOUND, EXCLUDE localhost, EXCLUDE 127.0.0.1, EXCLUDE 10.73.0.1"]
        command = ["chromium", *flags, f"--user-data-dir={home}/profile", "--remote-debugging-port=0", self.origin]
        self.fleet.run("chromium", command, env={"PATH": os.environ["PATH"], "HOME": home, "TMPDIR": home})

    def close(self) -> None:
        self.fleet.kill("chromium")

"""A few agents on this machine, for the scripts beside this file."""
import contextlib
import json
import os
import random
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

ROOT = os.path.dirname(os.path.dirname(os.path.abspath(__file__)))
RESERVED_PORTS, LOCK_OFFSET = range(18_000, 24_000), 6_000
port_locks = []


def wait_for(what, test, patience=60):
    """Waits until the test gives something, and gives it."""
    end = time.time() + patience
    while True:
        found = test()
        if found:
            return found
        if time.time() > end:
            raise SystemExit(f"waited in vain until {what}")
        time.sleep(0.1)


def need(packages):
    """Installs Debian's packages whose programs are missing."""
    missing = [package for program, package in packages.items() if not shutil.which(program)]
    if missing:
        sudo = [] if os.geteuid() == 0 else ["sudo"]
        subprocess.run([*sudo, "apt-get", "update", "-qq"], check=True)
        install = ["env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "install", "-y", "-qq", "--no-install-recommends"]
        subprocess.run([*sudo, *install, *missing], check=True, stdout=subprocess.DEVNULL)


def free_port():
    """Reserves a port until this process ends, for a server that restarts or whose address must be known in advance.

    `agent/tests/harness/ports.rs` describes the scheme.
    """
    for port in random.sample(RESERVED_PORTS, len(RESERVED_PORTS)):
        with contextlib.suppress(OSError):
            lock = bound(socket.SOCK_DGRAM, port + LOCK_OFFSET)
            bound(socket.SOCK_DGRAM, port).close()
            bound(socket.SOCK_STREAM, port).close()
            port_locks.append(lock)
            return port
    raise SystemExit("all ports are reserved")


def bound(kind, port):
    result = socket.socket(socket.AF_INET, kind)
    result.bind(("127.0.0.1", port))
    return result


class Fleet:
    """Ended with all that it has started when the block ends."""

    def __init__(self):
        self.program = os.path.abspath(sys.argv[1] if len(sys.argv) > 1 else f"{ROOT}/target/release/quorate")
        self.started = {}

    def __enter__(self):
        # Sockets and commands of other users get in as well.
        self.home = tempfile.mkdtemp(prefix="quorate-")
        os.chmod(self.home, 0o755)
        os.mkdir(f"{self.home}/run", 0o700)
        self.environment = dict(os.environ, QUORATE_RUNTIME_DIR=f"{self.home}/run")
        self.quorate("certs", "init", "--out", f"{self.home}/pki")
        self.quorate("certs", "issue", "client", "admin", "--role", "admin", "--out", f"{self.home}/pki")
        return self

    def __exit__(self, failed, *_):
        if failed:
            for name in self.started:
                print(f"---- the end of the log of {name} ----", *self.log(name).split("\n")[-15:], sep="\n")
        for process in self.started.values():
            if process.poll() is None:
                os.killpg(process.pid, signal.SIGCONT)
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        shutil.rmtree(self.home, ignore_errors=True)

    def quorate(self, *args, check=True):
        ended = subprocess.run([self.program, *args], env=self.environment, capture_output=True, text=True)
        if check and ended.returncode:
            raise SystemExit(f"quorate {' '.join(args)} ended with {ended.returncode}: {ended.stderr}")
        return ended.stdout

    def run(self, name, command, **how):
        """Starts a program in a group of its own; what it says goes to a file."""
        with open(f"{self.home}/{name}.log", "ab") as log:
            self.started[name] = subprocess.Popen(command, stdout=log, stderr=log, start_new_session=True, **how)
        return self.started[name]

    def log(self, name):
        with open(f"{self.home}/{name}.log") as log:
            return log.read()

    def agent(self, name, *args, before=()):
        """Starts an agent: the first one founds the log, later ones join. `before`: what runs it."""
        if not os.path.exists(f"{self.home}/pki/{name}"):
            self.quorate("certs", "issue", "agent", name, "--out", f"{self.home}/pki")
        seeds = [seed for seed in self.started if re.fullmatch(r"n\d+", seed) and seed != name]
        way = ["--join", ",".join(self.address(seed) for seed in seeds[:3])] if seeds else ["--bootstrap"]
        command = [*before, self.program, "agent", "--certs", f"{self.home}/pki/{name}", "--data", f"{self.home}/{name}"]
        command += ["--bind", "127.0.0.1:0", *way, *args]
        open(f"{self.home}/{name}.log", "w").close()
        self.run(name, command, env=self.environment)
        self.address(name)

    def slow_elections(self):
        """Returns the arguments of an agent that keeps its leader on an overloaded machine."""
        with open(f"{self.home}/slow-elections.toml", "w") as file:
            file.write("election_timeout_ms_min = 5000\nelection_timeout_ms_max = 6000\n")
        return ["--config", file.name]

    def told(self, name, words):
        """The address behind these words in the newest log of an agent."""
        pattern = re.compile(re.escape(words) + r'([^\s"]+)')
        return wait_for(f"{name} says '{words}'", lambda: pattern.findall(self.log(name)))[-1]

    def address(self, name):
        return self.told(name, "listens on ")

    def ask(self, name, *args, check=True):
        return self.quorate("--addr", self.address(name), "--certs", f"{self.home}/pki/admin", *args, check=check)

    def status(self, name):
        return json.loads(self.ask(name, "status", "--format", "json"))

    def signal(self, name, number):
        os.killpg(self.started[name].pid, number)

    def kill(self, name):
        self.signal(name, signal.SIGKILL)
        self.started.pop(name).wait()

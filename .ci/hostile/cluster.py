"""Three real agents, somebody who appends all the time, and what the operating system says about them.

Never ends a process that it did not start.
"""

import asyncio
import json
import os
import subprocess
import time

AGENTS = 3
# A line every so often, in seconds.
APPEND_EVERY = 0.02


class Agent:
    def __init__(self, fleet, name):
        host, port = fleet.address(name).rsplit(":", 1)
        self.name, self.process, self.addr = name, fleet.started[name], (host, int(port))
        self.log = f"{fleet.home}/{name}.log"
        self.quiet = self.peak = self.now = (0, 0)

    def look(self):
        """Resident KiB and open descriptors, now; remembers the most."""
        base = f"/proc/{self.process.pid}"
        with open(f"{base}/status") as status:
            kib = next(int(line.split()[1]) for line in status if line.startswith("VmRSS"))
        self.now = kib, len(os.listdir(f"{base}/fd"))
        self.peak = max(self.peak[0], self.now[0]), max(self.peak[1], self.now[1])
        return self.now

    @property
    def host(self):
        return self.addr[0]

    @property
    def port(self):
        return self.addr[1]

    def log_bytes(self):
        with open(self.log, "rb") as log:
            return log.read()


class Appender:
    """`quorate append -`: lines in, offsets out, and how long each took."""

    def __init__(self, process):
        self.process = process
        self.sent = []
        self.acked = []
        self.tasks = []
        self.over = False

    async def feed(self):
        while not self.over:
            self.sent.append(time.monotonic())
            self.process.stdin.write(b"line %d\n" % len(self.sent))
            try:
                await self.process.stdin.drain()
            except ConnectionError:
                # It gave up; its exit code and its words say why.
                return
            await asyncio.sleep(APPEND_EVERY)

    async def listen(self):
        while line := await self.process.stdout.readline():
            self.acked.append((int(line), time.monotonic()))

    def latencies(self, begin=0, end=None):
        """Milliseconds of the appends number `begin` to `end`, sorted."""
        both = list(zip(self.sent, self.acked))[begin:end]
        return sorted(1000 * (acked - sent) for sent, (_, acked) in both)

    async def finish(self):
        """Ends it in good order: (lines sent, acknowledged, exit code, what it complained about)."""
        self.over = True
        await self.tasks[0]
        self.process.stdin.close()
        code = await asyncio.wait_for(self.process.wait(), 30)
        await self.tasks[1]
        complaint = (await self.process.stderr.read()).decode(errors="replace").strip()
        return len(self.sent), len(self.acked), code, complaint


class Cluster:
    def __init__(self, fleet):
        self.fleet, self.quorate, self.home = fleet, fleet.program, fleet.home
        self.pki, self.env = f"{fleet.home}/pki", fleet.environment
        self.agents = []

    async def run_aside(self, *args):
        """A command beside servers of ours: exit code, stdout, stderr."""
        process = await asyncio.create_subprocess_exec(
            self.quorate,
            *args,
            env=self.env,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        out, err = await asyncio.wait_for(process.communicate(), 60)
        return process.returncode, out, err

    def start(self, *args):
        for name, role in (("app", "append"), ("ops", "admin"), ("eye", "read")):
            self.fleet.quorate("certs", "issue", "client", name, "--role", role, "--out", self.pki)
        # The first one logs all that there is to log, the second one for machines, the third one as users do.
        talk = (["--log", "debug"], ["--log-format", "json"], [])
        for n in range(1, AGENTS + 1):
            self.fleet.agent(f"n{n}", *talk[n - 1], *args)
            self.agents.append(Agent(self.fleet, f"n{n}"))
        self.fleet.ask("n1", "members", "--wait", f"voters={AGENTS}", "--timeout", "60s")

    def status(self, agent):
        target = ("--addr", f"{agent.host}:{agent.port}", "--certs", f"{self.pki}/eye")
        return json.loads(self.fleet.quorate(*target, "--format", "json", "status"))

    def leader(self):
        name = self.status(self.agents[0])["leader"]
        return next(agent for agent in self.agents if agent.name == name)

    async def append_on_and_on(self):
        leader = self.leader()
        process = await asyncio.create_subprocess_exec(
            self.quorate,
            "--addr",
            f"{leader.host}:{leader.port}",
            "--certs",
            f"{self.pki}/app",
            "append",
            "-",
            env=self.env,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
        )
        appender = Appender(process)
        appender.tasks = [asyncio.create_task(appender.feed()), asyncio.create_task(appender.listen())]
        return appender

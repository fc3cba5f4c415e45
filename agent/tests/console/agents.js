// Runs real agents and commands on loopback, in a temporary directory.

import { execFile, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as sleep } from "node:timers/promises";
import { promisify } from "node:util";

const PROGRAM = process.env.QUORATE_PROGRAM ?? "quorate";
export const TIMEOUT_MS = 60_000;

/**
 * Waits until `probe` returns something, and returns that. A probe that throws is repeated too.
 * @template T
 * @param {string} what
 * @param {() => T | Promise<T>} probe
 */
export async function until(what, probe) {
  let cause;
  for (const end = Date.now() + TIMEOUT_MS; Date.now() < end; await sleep(50)) {
    try {
      const found = await probe();
      if (found) return found;
    } catch (error) {
      cause = error;
    }
  }
  throw new Error(`timed out waiting until ${what}`, { cause });
}

/**
 * Listens on a port that the system chooses, and returns the origin.
 * @param {import("node:net").Server} server
 */
export async function listen(server) {
  await once(server.listen(0, "127.0.0.1"), "listening");
  return `http://127.0.0.1:${/** @type {import("node:net").AddressInfo} */ (server.address()).port}`;
}

/** @typedef {{ child: import("node:child_process").ChildProcess, output: string }} Process */
/** @typedef {{ name: string, origin: string, address: string, flags: string[], process: Process }} Agent */

export class Cluster {
  /** @type {Agent[]} */
  agents = [];
  /** @type {Process[]} */
  #processes = [];
  #home = mkdtempSync(join(tmpdir(), "quorate-"));
  #env = { ...process.env, QUORATE_RUNTIME_DIR: join(this.#home, "run") };

  constructor() {
    process.on("exit", () => this.stop());
  }

  /**
   * Starts three development agents, and waits until all are voters.
   * @param {string[]} flags
   */
  async form(...flags) {
    const first = await this.start("n1", "--dev", ...flags);
    await Promise.all(["n2", "n3"].map((name) => this.start(name, "--dev", "--join", first.address, ...flags)));
    await this.run(first, "members", "--wait", "voters=3");
  }

  /**
   * Starts an agent with the HTTP API.
   * @param {string} name
   * @param {string[]} extra
   */
  async start(name, ...extra) {
    const reservation = createServer();
    const origin = await listen(reservation);
    await once(reservation.close(), "close");
    const flags = ["agent", "--name", name, "--data", join(this.#home, name), "--api", new URL(origin).host, ...extra];
    const process = this.spawn(...flags, "--bind", "127.0.0.1:0");
    const [, address] = await this.printed(process, /\) listens on (\S+)/);
    const agent = { name, origin, address, flags, process };
    await until(`${name} serves the console`, async () => (await fetch(`${origin}/console`)).ok);
    this.agents.push(agent);
    return agent;
  }

  /** @param {Agent} agent */
  async kill({ process: { child } }) {
    child.kill("SIGKILL");
    await once(child, "exit");
  }

  /** @param {Agent} agent */
  async restart(agent) {
    agent.process = this.spawn(...agent.flags, "--bind", agent.address);
    await until(`${agent.name} serves the console`, async () => (await fetch(`${agent.origin}/console`)).ok);
  }

  /** Returns the running agents, with the leader first. */
  byRole() {
    const running = this.agents.filter((agent) => !agent.process.child.killed);
    return until("a running agent leads", async () => {
      const status = await (await fetch(`${running[0].origin}/v1/status`)).json();
      const leader = running.find((agent) => agent.name === status.leader);
      return leader && [leader, ...running.filter((agent) => agent !== leader)];
    });
  }

  /**
   * Runs a command against `agent`, and returns what it prints. A failure is an exception.
   * @param {Agent} agent
   * @param {string[]} args
   */
  async run(agent, ...args) {
    const global = ["--agent", agent.name, "--timeout", `${TIMEOUT_MS}ms`];
    return (await promisify(execFile)(PROGRAM, [...global, ...args], { env: this.#env })).stdout.trim();
  }

  /**
   * Starts a command that runs until `stop`. Its standard input is a pipe that stays open.
   * @param {string[]} args
   */
  spawn(...args) {
    const child = spawn(PROGRAM, args, { env: this.#env });
    const started = { child, output: "" };
    for (const pipe of [child.stdout, child.stderr]) pipe.on("data", (data) => (started.output += data));
    this.#processes.push(started);
    return started;
  }

  /**
   * Waits until a process has printed `pattern`, and returns the match.
   * @param {Process} started
   * @param {RegExp} pattern
   */
  async printed(started, pattern) {
    await until(`a process prints ${pattern}`, () => pattern.test(started.output) || started.child.exitCode !== null);
    const match = pattern.exec(started.output);
    if (!match) throw new Error(`${started.child.spawnargs.join(" ")} has ended: ${started.output}`);
    return match;
  }

  stop() {
    for (const { child } of this.#processes.splice(0)) {
      child.stdin?.destroy();
      child.kill("SIGKILL");
    }
    rmSync(this.#home, { recursive: true, force: true, maxRetries: 5 });
  }
}

/**
 * Appends a batch by HTTP. The idempotency key lets it repeat the request until it is acknowledged.
 * @param {Agent} agent
 * @param {string} stream
 * @param {object[]} records
 */
export async function append(agent, stream, records) {
  const body = records.map((record) => JSON.stringify(record)).join("\n");
  const headers = { "Idempotency-Key": crypto.randomUUID() };
  await until(`${agent.name} appends to ${stream}`, async () => {
    const response = await fetch(`${agent.origin}/v1/records/batch?stream=${stream}`, { method: "POST", headers, body });
    if (!response.ok) throw new Error(await response.text());
    return response.json();
  });
}

/**
 * Returns the values of a stream.
 * @param {Agent} agent
 * @param {string} stream
 * @returns {Promise<string[]>}
 */
export async function values(agent, stream) {
  const page = await (await fetch(`${agent.origin}/v1/records?stream=${stream}&values=text&offset=start`)).json();
  return page.records.map((/** @type {{ value: string }} */ record) => record.value);
}

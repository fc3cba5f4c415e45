// Tests what a real browser does with the HTTP API by itself: reconnections, repeated requests, origins and downloads.

import assert from "node:assert/strict";
import { createServer, request } from "node:http";
import { after, before, test } from "node:test";
import { Cluster, TIMEOUT_MS, append, listen, until, values } from "./agents.js";
import { launch } from "./browser.js";

/** @import { RequestListener } from "node:http" */
/** @import { Page } from "playwright-core" */

/** @type {RequestListener} */
const blank = (_, response) => {
  response.writeHead(200, { "content-type": "text/html" }).end("<!doctype html><title></title>");
};

const cluster = new Cluster();
const sites = [createServer(blank), createServer(blank)];
const [allowed, foreign] = await Promise.all(sites.map(listen));
const browser = await launch();
/** @type {Page} */
let page;

before(async () => {
  [page] = await Promise.all([browser.newPage(), cluster.form("--api-origin", allowed)]);
  page.setDefaultTimeout(TIMEOUT_MS);
});

after(async () => {
  cluster.stop();
  await browser.close();
  for (const site of sites) site.close();
});

test("a page on another local port cannot append to a development agent", async () => {
  const [agent] = cluster.agents;
  await page.goto(foreign);
  // Neither of these requests has a preflight.
  const url = `${agent.origin}/v1/records?stream=origins`;
  const posted = page.waitForResponse(url);
  await page.evaluate((action) => {
    const form = Object.assign(document.createElement("form"), { action, method: "POST", enctype: "text/plain" });
    form.append(Object.assign(document.createElement("input"), { name: "by", value: "form" }));
    document.body.appendChild(form).submit();
  }, url);
  assert.equal((await posted).status(), 403);
  await page.waitForURL(url);
  await page.goto(foreign);
  await assert.rejects(page.evaluate((to) => fetch(to, { method: "POST", body: "by fetch" }), url), /Failed to fetch/);

  await page.goto(allowed);
  const status = await page.evaluate(async (to) => {
    return (await fetch(to, { method: "POST", body: "allowed", headers: { "Idempotency-Key": "preflight" } })).status;
  }, url);
  assert.equal(status, 200);
  assert.deepEqual(await values(agent, "origins"), ["allowed"]);
});

test("an HTML value is downloaded, not rendered", async () => {
  const url = `${cluster.agents[0].origin}/v1/kv?key=page.html`;
  assert((await fetch(url, { method: "PUT", body: "<!doctype html><script>document.title = 'ran'</script>" })).ok);
  await page.goto(foreign);
  await Promise.all([page.waitForEvent("download"), assert.rejects(page.goto(url), /Download is starting/)]);
  assert.equal(await page.title(), "");
});

test("a POST that Chromium sends again by itself is appended once with a key, and twice without", async (t) => {
  const [agent] = cluster.agents;
  let posts = 0;
  // Forwards each POST, and closes the connection instead of passing on every other response.
  const proxy = createServer((incoming, response) => {
    if (incoming.method !== "POST") return blank(incoming, response);
    const isLost = ++posts % 2 === 1;
    const forwarded = request(`${agent.origin}${incoming.url}`, { method: "POST", headers: incoming.headers }, (answer) => {
      if (isLost) answer.resume().on("end", () => incoming.socket.destroy());
      else answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
    });
    incoming.pipe(forwarded);
  });
  t.after(() => proxy.close().closeAllConnections());
  await page.goto(await listen(proxy));

  /** @type {(stream: string, headers: Record<string, string>) => Promise<{ deduped: boolean }>} */
  const post = (stream, headers) =>
    page.evaluate(async ({ stream, headers }) => {
      // Chromium repeats a request only if its connection was used before.
      await (await fetch("/")).text();
      return (await fetch(`/v1/records?stream=${stream}`, { method: "POST", body: "paid", headers })).json();
    }, { stream, headers });

  assert.equal((await post("with-key", { "Idempotency-Key": "payment-1" })).deduped, true);
  assert.equal(posts, 2);
  assert.deepEqual(await values(agent, "with-key"), ["paid"]);
  await post("without-key", {});
  assert.deepEqual(await values(agent, "without-key"), ["paid", "paid"]);
});

test("EventSource gets each record once and in order across a leader loss and a restart", async () => {
  const [leader, follower, writer] = await cluster.byRole();
  /** @type {string[]} */
  const written = [];
  const write = async () => {
    const batch = Array.from({ length: 20 }, (_, i) => `r${written.length + i}`);
    await append(writer, "events", batch.map((value) => ({ value })));
    written.push(...batch);
  };

  await page.goto(allowed);
  const reader = await page.evaluateHandle((url) => {
    const state = { source: new EventSource(url), seen: /** @type {string[]} */ ([]), opened: 0 };
    state.source.onmessage = (event) => state.seen.push(JSON.parse(event.data).value);
    state.source.onopen = () => state.opened++;
    return state;
  }, `${follower.origin}/v1/records/follow?stream=events&offset=start&values=text&timeout=1s`);
  const caughtUp = () => until("all is read", () => reader.evaluate(({ seen }, last) => seen.includes(last ?? ""), written.at(-1)));

  await write();
  await caughtUp();
  await cluster.kill(leader);
  await write();
  await caughtUp();

  // The reader misses these records. Its agent then returns alone, so the reader reconnects while there is no leader.
  await cluster.restart(leader);
  await cluster.kill(follower);
  await write();
  await Promise.all([cluster.kill(leader), cluster.kill(writer)]);
  const opened = await reader.evaluate((state) => state.opened);
  await cluster.restart(follower);
  await until("the reader reconnects", () => reader.evaluate((state, earlier) => state.opened > earlier, opened));
  await Promise.all([cluster.restart(leader), cluster.restart(writer)]);
  await write();
  await caughtUp();
  assert.deepEqual(await reader.evaluate((state) => state.seen), written);
});

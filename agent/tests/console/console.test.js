// Tests the console's pages in Chromium against real agents.

import assert from "node:assert/strict";
import { createServer, request } from "node:http";
import { after, before, test } from "node:test";
import { Cluster, append, listen, until } from "./agents.js";
import { launch, openTab } from "./browser.js";

/** @import { TestContext } from "node:test" */
/** @import { Page } from "playwright-core" */
/** @import { Agent } from "./agents.js" */

const PAGES = ["Cluster", "Records", "Streams", "Topics", "Consumers", "Keys and locks", "Services", "Doctor"];

const cluster = new Cluster();
/** One agent without `--dev`, so it needs a token. */
const secured = new Cluster();
const browser = await launch();
/** @type {Awaited<ReturnType<typeof openTab>>} */
let tab;
/** @type {Agent} */
let agent;

before(async () => {
  [tab] = await Promise.all([openTab(browser), cluster.form(), secured.start("vault", "--init")]);
  [agent] = await cluster.byRole();
  await cluster.run(agent, "topic", "create", "clicks", "--shards", "2");
});

after(async () => {
  cluster.stop();
  secured.stop();
  await browser.close();
});

/**
 * Runs `steps` at `url`, which must cause no fault. The tests share a tab, because opening one takes seconds.
 * @param {string} url
 * @param {(page: Page) => Promise<unknown>} steps
 */
async function visit(url, steps, width = 1366) {
  const { page, faults } = tab;
  try {
    await page.setViewportSize({ width, height: 768 });
    await page.goto(url);
    await steps(page);
    assert.deepEqual(faults, []);
  } catch (error) {
    console.log(faults, await page.locator("body").innerText());
    throw error;
  } finally {
    await page.evaluate(() => sessionStorage.clear());
    await page.goto("about:blank");
    faults.length = 0;
  }
}

/** @type {(page: Page, text: string, within?: string) => Promise<void>} */
const sees = (page, text, within = "main") => page.locator(within).getByText(text).first().waitFor();

/** @type {(page: Page, fragment: string) => Promise<unknown>} */
const go = (page, fragment) => page.evaluate((hash) => (location.hash = hash), fragment);

/** @type {(page: Page) => Promise<string[]>} */
const shownValues = (page) => page.locator(".records td:last-child").allTextContents();

/** @type {(page: Page) => Promise<string | null | undefined>} */
const focusedText = (page) => page.evaluate(() => document.activeElement?.textContent);

/** @type {(from: number, count: number) => { value: string }[]} */
const numbered = (from, count) => Array.from({ length: count }, (_, i) => ({ value: `r${from + i}` }));

/**
 * Prints how long `action` takes.
 * @param {TestContext} t
 * @param {string} what
 * @param {() => Promise<unknown>} action
 */
async function timed(t, what, action) {
  const start = performance.now();
  await action();
  t.diagnostic(`${what} after ${Math.round(performance.now() - start)} ms`);
}

/** @param {string} label */
const markup = (label) => `"><img src onerror=alert(1)><u>${label}</u>`;

test("markup in every text that users can write is shown as text", async () => {
  /** @param {string[]} args */
  const run = (...args) => cluster.run(agent, ...args);
  // These names cannot hold markup. If one of them ever can, it belongs below.
  const name = markup("name");
  for (const args of [
    ["append", "x", "--stream", name],
    ["topic", "create", name, "--shards", "1"],
    ["service", "add", name, ":1"],
    ["service", "add", "web", `${name}:1`],
    ["tags", "--set", "<u>=x"],
    ["kv", "put", "k", "v", "--store", name],
    ["token", "create", "api", name, "--role", "read"],
  ]) {
    await assert.rejects(run(...args), { code: 2 }, args.join(" "));
  }

  await run("append", "read by the consumer", "--stream", "old");
  await run("consume", markup("consumer"), "-o", "start", "-n", "1");
  await run("append", "never read", "--stream", "old");
  const labels = ["--key", markup("key"), "--type", markup("type"), "--correlation", markup("correlation")];
  await run("append", `${markup("value")}\u202e\u001b`, "--stream", "markup", ...labels, "-H", `<u>name</u>=${markup("header")}`);
  // The doctor names a consumer whose next record is deleted.
  await run("log", "trim", "--before", "-1", "--yes");
  await run("append", markup("in a topic"), "--topic", "clicks", "--key", "k", "--stream", "markup");
  await run("kv", "put", markup("kv key"), markup("kv value"));
  await run("tags", "--set", `note=${markup("agent tag")}`);
  await run("service", "add", "web", ":1", "--ttl", "1h", "--tag", `note=${markup("service tag")}`);
  await run("service", "maintenance", "web", "--reason", markup("reason"));
  cluster.spawn("--agent", agent.name, "lock", markup("lock"), "--value", markup("lock value"), "--", "cat");

  await visit(`${agent.origin}/console`, async (page) => {
    /** @type {(texts: string[], within?: string) => Promise<void>} */
    const showsAsText = async (texts, within) => {
      for (const text of texts) await sees(page, text, within);
      assert.equal(await page.locator("u, img[onerror]").count(), 0);
    };
    /** @type {[string, string[]][]} */
    const expected = [
      ["cluster", [markup("agent tag"), "E0166"]],
      ["streams", ["markup"]],
      ["streams?topic=clicks", ["markup"]],
      ["topics", ["Shards of clicks", "Shard 2"]],
      [`topics?name=${encodeURIComponent(markup("fragment"))}`, [markup("fragment")]],
      ["consumers", [markup("consumer")]],
      ["keys", ["kv key", "kv value", "lock", "lock value"].map(markup)],
      ["services", ["service tag", "reason"].map(markup)],
      ["doctor", [markup("consumer")]],
      ["records?topic=clicks", [markup("in a topic")]],
      ["records?stream=markup", [markup("key"), markup("type"), `${markup("value")}\\u{202e}\\u{1b}`]],
    ];
    for (const [fragment, texts] of expected) {
      await go(page, fragment);
      await showsAsText(texts);
    }
    await page.getByText(markup("value")).click();
    await showsAsText([...["key", "type", "correlation", "header"].map(markup), "<u>name</u>", "\\u{202e}"], "dialog");
    await go(page, "keys");
    await page.getByRole("button", { name: markup("kv key") }).click();
    await showsAsText(["kv key", "kv value"].map(markup), "dialog");
  });
  await run("consumer", "drop", markup("consumer"), "--yes");
});

test("the content security policy refuses markup, and the tests notice", async () => {
  await visit(`${agent.origin}/console/`, async (page) => {
    await assert.rejects(page.evaluate(() => Reflect.set(document.body, "innerHTML", "<u>markup</u>")), /TrustedHTML/);
    await until("the violation is noted", () => tab.faults.some((fault) => fault.includes("require-trusted-types-for")));
    await page.reload();
    tab.faults.length = 0;
  });
});

test("new records appear, filters are in the URL, and a value keeps its digits", async (t) => {
  await visit(`${agent.origin}/console#records?stream=live`, async (page) => {
    await sees(page, "No matching records yet");
    await append(agent, "live", [{ value: '{"id":9007199254740993}', key: "a" }, { value: "other", key: "b" }]);
    await timed(t, "a new record is shown", () => sees(page, "9007199254740993"));
    await page.getByLabel("Key", { exact: true }).fill("a");
    await page.keyboard.press("Enter");
    await page.waitForURL(/#records\?stream=live&key=a$/);
    await page.reload();
    await page.getByText("9007199254740993").click();
    assert.deepEqual(await shownValues(page), ['{"id":9007199254740993}']);
    assert.equal(await page.locator("dialog pre").textContent(), '{\n  "id": 9007199254740993\n}');
    await go(page, "records?stream=live&offset=start");
    await sees(page, "other");
    assert.deepEqual(await shownValues(page), ['{"id":9007199254740993}', "other"]);
    await go(page, "records?stream=not valid");
    await sees(page, "is not valid");
  });
});

test("a paused list stands still, and keeps the newest 1,000 records", async () => {
  await append(agent, "burst", numbered(0, 1));
  await visit(`${agent.origin}/console#records?stream=burst`, async (page) => {
    await sees(page, "r0");
    await page.getByRole("button", { name: "Pause" }).click();
    await append(agent, "burst", numbered(1, 3000));
    await sees(page, "3,000 new");
    assert.deepEqual(await shownValues(page), ["r0"]);
    await page.getByRole("button", { name: "Resume" }).click();
    await sees(page, "r3000");
    // Scrolling pauses too.
    await page.mouse.wheel(0, 1000);
    await sees(page, "paused");
    await sees(page, "r2001");
    assert.deepEqual(await shownValues(page), numbered(2001, 1000).map((record) => record.value).reverse());
  });
});

test("a hidden tab closes its stream, and resumes it without a gap", async () => {
  await append(agent, "hidden", numbered(0, 1));
  await visit(`${agent.origin}/console#records?stream=hidden`, async (page) => {
    // A headless tab is always visible.
    const setHidden = (/** @type {boolean} */ value) =>
      page.evaluate((value) => {
        Object.defineProperty(document, "hidden", { value, configurable: true });
        document.dispatchEvent(new Event("visibilitychange"));
      }, value);
    await sees(page, "r0");
    await Promise.all([page.waitForEvent("requestfailed", (it) => it.url().includes("/follow")), setHidden(true)]);
    // A new stream would begin with the last 100.
    await append(agent, "hidden", numbered(1, 150));
    await setHidden(false);
    await sees(page, "151 records");
  });
});

test("the keyboard reaches everything, and updates leave focus and selection alone", async () => {
  await append(agent, "typed", numbered(0, 3));
  await visit(`${agent.origin}/console`, async (page) => {
    const { keyboard } = page;
    await sees(page, "Members");
    /** @param {string} selector */
    const tabTo = async (selector, key = "Tab") => {
      for (let presses = 0; !(await page.locator(`${selector}:focus`).count()); presses++) {
        assert(presses < 30, `${key} does not reach ${selector}`);
        await keyboard.press(key);
      }
      assert.equal(await page.locator(":focus").evaluate((it) => getComputedStyle(it).outlineStyle), "solid");
    };
    await tabTo('nav [href="#streams"]');
    await keyboard.press("Enter");
    await sees(page, "typed");
    assert.equal(await focusedText(page), "Streams");

    await keyboard.press("/");
    await keyboard.type("typ");
    await page.waitForURL(/#streams\?prefix=typ$/);
    await sees(page, "1 stream");
    await tabTo("td a");
    await page.evaluate(() => getSelection()?.selectAllChildren(document.activeElement ?? document.body));
    // This adds a row above the focused one.
    await append(agent, "typ-a", numbered(0, 1));
    await sees(page, "typ-a");
    assert.equal(await focusedText(page), "typed");
    assert.equal(await page.evaluate(() => String(getSelection())), "typed");

    await keyboard.press("Enter");
    await sees(page, "r2");
    await tabTo(".records");
    for (const key of ["ArrowDown", "ArrowDown", "Enter"]) await keyboard.press(key);
    await sees(page, "r1", "dialog");
    await keyboard.press("Escape");
    await page.locator("tr:focus-within", { hasText: "r1" }).waitFor();
    await sees(page, "paused");
    await keyboard.press("p");
    await page.getByRole("button", { name: "Pause" }).waitFor();

    for (const [i, title] of PAGES.entries()) {
      await keyboard.press(String(i + 1));
      await page.locator("h1:focus", { hasText: title }).waitFor();
    }
  });
});

test("the console works below the path prefix of a proxy", async (t) => {
  const proxy = createServer(({ url = "", headers }, response) => {
    if (!url.startsWith("/ops/quorate/")) return void response.writeHead(404).end();
    const relay = (/** @type {import("node:http").IncomingMessage} */ answer) =>
      answer.pipe(response.writeHead(answer.statusCode ?? 502, answer.headers));
    request(agent.origin + url.slice("/ops/quorate".length), { headers }, relay).end();
  });
  t.after(() => proxy.close().closeAllConnections());
  const origin = await listen(proxy);
  for (const path of ["", "console/"]) await visit(`${origin}/ops/quorate/${path}`, (page) => sees(page, "n3", "table"));
});

test("totals cover all pages of streams, and consumers all logs", async () => {
  const streams = Array.from({ length: 250 }, (_, i) => ({ stream: `many/${1000 + i}`, value: "x" }));
  await append(agent, "many", streams);
  await cluster.run(agent, "append", "x", "--topic", "clicks");
  await cluster.run(agent, "consume", "in-topic", "--topic", "clicks", "-o", "start", "--until-end");
  await cluster.run(agent, "consume", "in-main", "-o", "-1", "-n", "1");
  await visit(`${agent.origin}/console#streams?prefix=many/`, async (page) => {
    await sees(page, "in 250 streams");
    await until("appends to the last page have a rate", async () => {
      await append(agent, "many", streams.slice(-10));
      return /^[1-9].*\/s$/.test(await page.locator(".trend strong").first().innerText());
    });
    await go(page, "consumers");
    for (const text of ["in-main", "in-topic", "clicks, shard 2"]) await sees(page, text, "table");
  });
  await visit(`${agent.origin}/console`, async (page) => {
    await until("appends to a topic have a rate", async () => {
      await cluster.run(agent, "append", "x", "--topic", "clicks");
      return /[1-9].*\/s$/.test(await page.locator(".trend strong").first().innerText());
    });
  });
});

test("keys are shown as folders, in the store that is chosen", async () => {
  const numbered = Array.from({ length: 60 }, (_, i) => 100 + i);
  const keys = ["a", ...numbered.flatMap((i) => [`big/${i}`, `z${i}`]), "big/deep/1", "big/deep/2", "only/one"];
  const body = JSON.stringify({ then: keys.map((put) => ({ put, value: "v" })) });
  assert((await fetch(`${agent.origin}/v1/kv/txn?store=files`, { method: "POST", body })).ok);
  await visit(`${agent.origin}/console#keys`, async (page) => {
    const names = () => page.locator("section:last-child td.name").allTextContents();
    await page.locator("select[name=store]").selectOption("files");
    await sees(page, "1 folder and 49 keys on this page");
    assert.deepEqual((await names()).slice(0, 4), ["a", "big/", "only/one", "z100"]);
    await page.getByRole("link", { name: "big/" }).click();
    await sees(page, "50 keys on this page");
    await page.getByRole("link", { name: "Next page" }).click();
    await sees(page, "1 folder and 10 keys");
    assert.deepEqual((await names()).slice(-2), ["159", "deep/"]);
  });
});

test("a check that warns is shown, and its instance counts as healthy", async () => {
  await cluster.run(agent, "service", "add", "mailer", "--id", "m1", "--label", "eu", "--check", "beat=ttl:1h");
  await cluster.run(agent, "service", "add", "mailer", ":2", "--ttl", "1h");
  await cluster.run(agent, "service", "renew", "mailer", ":2");
  await cluster.run(agent, "service", "renew", "--check", "beat", "--warn", "queue is long");
  await visit(`${agent.origin}/console#services?search=mailer`, async (page) => {
    const rows = page.locator("tbody tr");
    for (const text of ["2 of 2 healthy", "1 warning"]) await sees(page, text);
    await page.locator("select[name=state]").selectOption("healthy");
    assert.equal(await rows.count(), 2);
    await page.locator("select[name=state]").selectOption("warning");
    assert.equal(await rows.count(), 1);
    assert.match(await rows.innerText(), /m1.*warning.*queue is long.*eu/s);
    await cluster.run(agent, "service", "renew", "--check", "beat");
    await sees(page, "No matching services");
  });
});

test("the page of a member shows its instances and checks, with markup as text", async () => {
  const check = { id: markup("check id"), name: markup("check name"), notes: markup("notes"), ttl: "1h" };
  const fields = { id: markup("id"), labels: [markup("label")], tags: { t: markup("tag") }, meta: { m: markup("meta") } };
  const body = JSON.stringify({ name: "marked", ...fields, checks: [check] });
  // The command line cannot set the name and the notes of a check.
  const token = await cluster.run(agent, "token", "create", "api", "registrar", "--role", "admin");
  const added = await fetch(`${agent.origin}/v1/services`, { method: "POST", headers: { Authorization: `Bearer ${token}` }, body });
  assert(added.ok, await added.text());
  await cluster.run(agent, "service", "renew", "--check", check.id, "--warn", markup("output"));
  await cluster.run(agent, "tags", "--set", `note=${markup("agent tag")}`);
  await visit(`${agent.origin}/console#services`, async (page) => {
    for (const text of ["id", "label", "tag", "output"]) await sees(page, markup(text));
    assert.equal(await page.locator("u, img[onerror]").count(), 0);
    await page.locator(".service", { hasText: "marked" }).getByRole("link", { name: agent.name }).click();
    for (const text of ["alive", agent.address]) await sees(page, text, ".member");
    await page.locator("dd", { hasText: /^(leader|voter)$/ }).waitFor();
    for (const text of ["agent tag", "id", "label", "tag", "meta"]) await sees(page, markup(text), "dl");
    const cells = await page.locator(".member", { hasText: "marked" }).locator("td").allTextContents();
    assert.deepEqual(cells, [check.id, check.name, "ttl", "warning", check.notes, markup("output")]);
    assert.equal(await page.locator("u, img[onerror]").count(), 0);
    assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360);

    await go(page, `member?name=${encodeURIComponent(markup("unknown"))}`);
    await sees(page, '<u>unknown</u>" is not valid');
    await go(page, "member");
    await sees(page, 'no member with the name ""');
  }, 360);
});

test("the page of a failed member shows what was last known, and that the lists are incomplete", async (t) => {
  const pair = new Cluster();
  t.after(() => pair.stop());
  const first = await pair.start("first", "--dev");
  const second = await pair.start("second", "--dev", "--join", first.address);
  await pair.run(second, "service", "add", "mailer", "--check", "beat=ttl:1h");
  await pair.run(second, "service", "renew", "--check", "beat");
  await visit(`${first.origin}/console`, async (page) => {
    await page.getByRole("link", { name: "second" }).click();
    await sees(page, "passing", "td .badge");
    await pair.kill(second);
    for (const text of ["shows what it last knew", "agent second has failed", "Incomplete"]) await sees(page, text);
    assert.equal(await page.locator("td .badge").count(), 0);
    await go(page, "member?name=third");
    for (const text of ["No such member", "Incomplete"]) await sees(page, text);
  });
});

test("a search of 1,000 members and 1,000 services shows a bounded list, without loading it again", async (t) => {
  const members = Array.from({ length: 1000 }, (_, i) => ({
    name: `host-${1000 + i}`, id: `${i}`, addr: `10.0.${i >> 8}.${i & 255}:7380`, state: i === 998 ? "failed" : "alive",
    raft: ["leader", "voter", "voter"][i] ?? "none", light: i > 2, lag: null, rtt_ms: 1, version: "1", draining: false,
    tags: { rack: `r${i % 10}` },
  }));
  /** @type {(name: string, agent: string, i: number) => object} */
  const instance = (name, agent, i) => ({
    name, agent, id: `${name}-id${i}`, address: `10.1.0.1:${2000 + i}`, state: "healthy", since: null,
    tags: { zone: `z${i}` }, labels: [`label-${i}`], meta: {}, checks: [],
  });
  // One service runs on every member, and one member runs 1,000 services.
  const services = members.flatMap(({ name }, i) => [instance("all", name, i), instance(`svc-${1000 + i}`, "host-1999", i)]);
  const lists = /\/v1\/(members|services)\?/;
  await tab.page.route(lists, (route) => {
    const { pathname, searchParams } = new URL(route.request().url());
    const named = members.filter((it) => it.name === (searchParams.get("name") ?? it.name));
    return route.fulfill({ json: pathname.endsWith("/members") ? { members: named } : { services } });
  });
  t.after(() => tab.page.unroute(lists));

  await visit(`${agent.origin}/console`, async (page) => {
    const rows = page.locator("tbody tr");
    /** @type {(text: string, expected: number) => Promise<void>} */
    const search = async (text, expected) => {
      await page.getByLabel("Search").fill(text);
      await page.keyboard.press("Enter");
      assert.equal(await page.locator(".loading").count(), 0);
      assert.equal(await rows.count(), expected, text);
      assert.equal(await page.locator("input:focus").inputValue(), text);
    };
    await sees(page, "900 more members match");
    assert.equal(await rows.count(), 100);
    assert.match(await rows.nth(3).innerText(), /host-1998.*failed/s);
    await sees(page, "host-1998", ".picture .name");
    await search("HOST-177", 10);
    await search("10.0.3.9:", 1);
    await search("rack=r7 host-19", 10);
    await search("absent", 0);
    await search("host-1999", 1);

    await rows.getByRole("link").click();
    for (const text of ["light (stores no log", "961 more instances match"]) await sees(page, text);
    await search("svc-1500", 0);
    await sees(page, "svc-1500-id500");
    assert.equal(await page.locator(".member").count(), 2);

    await go(page, "services");
    for (const text of ["961 more services match", "996 more instances match", "1000 of 1000 healthy"]) await sees(page, text);
    for (const text of ["svc-1777", "all-id777", "host-1777"]) await search(text, 1);
    for (const text of [":2777", "zone=z777", "label-777"]) await search(text, 2);
    await search("all", 160);
    await sees(page, "840 more instances match");
  });
});

test("no page is wider than a phone", async () => {
  await visit(`${agent.origin}/console`, async (page) => {
    for (const title of PAGES) {
      await page.locator("nav").getByText(title).click();
      await sees(page, title, "h1");
      await page.waitForFunction(() => !document.querySelector(".loading"));
      assert.equal(await page.evaluate(() => document.documentElement.scrollWidth), 360, title);
    }
  }, 360);
});

test("a token signs in, limits the pages, and ends with its revocation", async () => {
  const [vault] = secured.agents;
  const token = await secured.run(vault, "token", "create", "api", "shop/viewer", "--role", "read");
  for (const stream of ["shop/orders", "payroll"]) await secured.run(vault, "append", "x", "--stream", stream);
  await visit(`${vault.origin}/console#streams`, async (page) => {
    const signIn = async (/** @type {string} */ text) => {
      await page.getByLabel("API token").fill(text);
      await page.keyboard.press("Enter");
    };
    await signIn("wrong");
    await sees(page, "The token was not accepted", "form");
    await signIn(` ${token} `);
    await sees(page, "shop/orders");
    assert.equal(await page.getByText("payroll").count(), 0);
    await page.reload();
    await sees(page, "shop/orders");
    assert.deepEqual(await page.evaluate(() => [localStorage.length, document.cookie]), [0, ""]);
    for (const fragment of ["doctor", "records?stream=payroll"]) {
      await go(page, fragment);
      await sees(page, "Not permitted for this token");
    }
    await page.getByRole("button", { name: "Sign out" }).click();
    await signIn(token);
    await go(page, "records");
    await sees(page, "shop/orders");
    await secured.run(vault, "revoke", "shop/viewer", "--yes");
    await sees(page, "The token was not accepted", "form");
    assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  });
});

test("the link of `quorate console` signs in, and its token leaves the address bar", async () => {
  const command = secured.spawn("--agent", "vault", "console");
  const [link, base] = await secured.printed(command, /(http:\/\/127\.0\.0\.1:\d+\/console)#token=\S+(?=\s)/);
  await visit(link, async (page) => {
    await sees(page, "vault", "table");
    assert.equal(page.url(), `${base}#cluster`);
  });
  await visit(base, (page) => page.getByLabel("API token").waitFor());
});

test("a killed agent is shown, and the page of a killed agent is marked as stale until it returns", async (t) => {
  const [leader, follower] = await cluster.byRole();
  await visit(`${leader.origin}/console`, async (page) => {
    const drawn = page.locator(".node", { hasText: follower.name });
    await drawn.getByText("alive").waitFor();
    await cluster.kill(follower);
    await timed(t, "a killed agent is shown", () => drawn.getByText(/suspect|failed/).waitFor());
    await sees(page, "cluster degraded");
    await cluster.restart(follower);
    await drawn.getByText("alive").waitFor();

    await go(page, "records?stream=restart");
    await append(leader, "restart", numbered(0, 1));
    await sees(page, "r0");
    await cluster.kill(leader);
    await sees(page, "Reconnecting");
    await append(follower, "restart", numbered(1, 1));
    await cluster.restart(leader);
    await sees(page, "r1");
    assert.deepEqual(await shownValues(page), ["r1", "r0"]);

    await go(page, "cluster");
    await drawn.waitFor();
    await cluster.kill(leader);
    await sees(page, "Out of date");
    await until("the last picture is dimmed", () => page.locator(".stale .picture").count());
  });
});

// Writes and reads with `openapi-fetch`. The type check uses the types that `.ci/console` generates from the OpenAPI document.

import assert from "node:assert/strict";
import { test } from "node:test";
import createClient from "openapi-fetch";
import { Cluster, values } from "./agents.js";

/** @import { paths } from "./node_modules/openapi.js" */

/**
 * @template T
 * @param {Promise<{ data?: T, error?: unknown }>} request
 */
async function ok(request) {
  const { data, error } = await request;
  assert(data !== undefined, JSON.stringify(error));
  return data;
}

test("a generated client stores the bytes that it is given", async (t) => {
  const cluster = new Cluster();
  t.after(() => cluster.stop());
  const agent = await cluster.start("n1", "--dev");
  await cluster.run(agent, "members", "--wait", "leader");
  /** @type {import("openapi-fetch").Client<paths>} */
  const api = createClient({
    baseUrl: agent.origin,
    bodySerializer: (body) => typeof body === "string" ? body : JSON.stringify(body),
  });

  const texts = ["text", '"quoted"', '{"a": 1.0}', "é\n"];
  for (const body of texts) {
    await ok(api.POST("/v1/records", { params: { query: { stream: "s", header: ["a=1", "b=2"] } }, body }));
    await ok(api.PUT("/v1/kv", { params: { query: { key: "a/k" } }, body }));
    assert.equal(await ok(api.GET("/v1/kv", { params: { query: { key: "a/k" } }, parseAs: "text" })), body);
  }
  await ok(api.POST("/v1/records/batch", { params: { query: { stream: "s" } }, body: '{"value":"a"}\n{"value":"b"}' }));
  assert.deepEqual(await values(agent, "s"), [...texts, "a", "b"]);
  const { records } = await ok(api.GET("/v1/records", { params: { query: { stream: "s" } } }));
  assert.deepEqual([records[2].value, records[2].headers], [{ a: 1 }, { a: "1", b: "2" }]);

  const { fence, cursor } = await ok(api.POST("/v1/consumers/open", { params: { query: { name: "c", stream: "s", offset: "start" } } }));
  const page = await ok(api.POST("/v1/consumers/poll", { params: { query: { name: "c", fence, cursor } } }));
  const closed = await ok(api.POST("/v1/consumers/close", { params: { query: { name: "c", fence, cursor: page.cursor } } }));
  assert.equal(closed.consumers[0].lag, 0);

  const lock = await ok(api.POST("/v1/locks/acquire", { params: { query: { name: "l", ttl: "1m" } } }));
  await ok(api.POST("/v1/kv/txn", { body: { when: [{ lock: "l", token: lock.fence }], then: [{ put: "a/t", value: "x" }] } }));
  const { keys } = await ok(api.GET("/v1/kv/list"));
  assert.deepEqual(keys.map(({ key, value }) => [key, value]), [["a/k", "é\n"], ["a/t", "x"]]);
  assert.equal((await ok(api.DELETE("/v1/kv", { params: { query: { prefix: "a/" } } }))).deleted, 2);
});

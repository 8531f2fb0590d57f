// Run: node --test
import assert from "node:assert/strict";
import { test } from "node:test";
import { start } from "./quorate.mjs";

test("a write whose response is lost has happened", async (t) => {
  const cluster = await start(t, "--services", "consul", "--nodes", "1");
  const url = `${cluster.env.CONSUL_HTTP_ADDR}/v1/kv/order`;
  await cluster.addRule({ service: "consul", action: "drop_response", operation: "PUT", key: "order" });

  await assert.rejects(fetch(url, { method: "PUT", body: "apples" }));
  assert.equal(await (await fetch(`${url}?raw`)).text(), "apples");
});

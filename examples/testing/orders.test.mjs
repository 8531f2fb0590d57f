// A JavaScript test that kills the leader of Consul's servers.
// Run: quorate run --services consul -- node --test
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";

const urls = process.env.CONSUL_HOSTS.split(",").map((member) => `http://${member}/v1/kv/order`);

test("an order outlives the leader", async () => {
  assert.equal(await (await fetch(urls[0], { method: "PUT", body: "apples" })).text(), "true");
  execFileSync("quorate", ["fault", "kill", "consul/leader"]);
  assert.equal(await Promise.any(urls.map(async (url) => (await fetch(`${url}?raw`)).text())), "apples");
});

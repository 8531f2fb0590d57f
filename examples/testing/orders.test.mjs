// A JavaScript test that kills the leader of the key-value store, using Consul's API. Run: node --test
import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { createInterface } from "node:readline";
import { test } from "node:test";

/** Runs `quorate up` for the test. Returns the addresses printed under `name`, and a function that injects faults. */
async function up(t, service, name) {
  const folder = mkdtempSync(join(tmpdir(), "orders-"));
  const process = spawn("quorate", ["up", "--with-parent", "--data-dir", folder, "--services", service], {
    stdio: ["ignore", "pipe", "ignore"],
  });
  t.after(async () => {
    process.kill();
    await new Promise((ended) => process.on("exit", ended));
    rmSync(folder, { recursive: true });
  });
  for await (const line of createInterface({ input: process.stdout })) {
    const [printed, addresses] = line.split(" ");
    if (printed === name) {
      const fault = (...words) => execFileSync("quorate", ["fault", "--data-dir", folder, ...words]);
      return [addresses.split(","), fault];
    }
  }
  throw new Error("quorate up exited before it printed the addresses");
}

test("an order outlives the leader", async (t) => {
  const [members, fault] = await up(t, "kv", "consul");
  const order = (member) => `http://${member}/v1/kv/order`;
  assert.equal(await (await fetch(order(members[0]), { method: "PUT", body: "apples" })).text(), "true");
  fault("kill", "kv/leader");
  const found = await Promise.any(members.map(async (member) => (await fetch(`${order(member)}?raw`)).text()));
  assert.equal(found, "apples");
});

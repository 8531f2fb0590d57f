// Runs the requests of test_confirmed_writes.py with ioredis. The test copies recipe.mjs from the documentation.
//   node confirm.mjs HOST:PORT
import { createInterface } from "node:readline";
import { Redis } from "ioredis";
import { ConfirmedWriter } from "./recipe.mjs";

const [host, port] = process.argv[2].split(":");
const sentinels = () => [{ host, port: Number(port) }];
const clients = {};

async function run(name, timeoutMs, form, key) {
  if (form === "write" || form === "wait") {
    const redis = (clients[name] ??= new Redis({ sentinels: sentinels(), name: "mymaster" }));
    return form === "write" ? redis.sadd(key, "x") : redis.wait(1, timeoutMs);
  }
  const writer = (clients[name] ??= new ConfirmedWriter(sentinels(), "mymaster", timeoutMs));
  if (form === "transaction") return writer.execute(["multi"], ["sadd", key, "x"], ["exec"]);
  return writer.execute(["sadd", key, "x"]);
}

for await (const line of createInterface({ input: process.stdin })) {
  const [number, name, timeoutMs, form, key] = line.split(" ");
  run(name, Number(timeoutMs), form, key).then(
    (result) => console.log(`${number} ok ${result}`),
    (error) => console.log(`${number} error ${error}`),
  );
}
process.exit();

// Writes new keys through ioredis, and logs the number and time of each acknowledged write.
//   node writer.mjs OUT PREFIX HOST:PORT,HOST:PORT
import { openSync, writeSync } from "node:fs";
import { setTimeout as sleep } from "node:timers/promises";
import { Redis } from "ioredis";

const [, , path, prefix, addresses] = process.argv;
const out = openSync(path, "a");
const sentinels = addresses.split(",").map((address) => {
  const [host, port] = address.split(":");
  return { host, port: Number(port) };
});
const client = new Redis({ sentinels, name: "mymaster" });
client.on("error", () => {});
for (let number = 0; ; number++) {
  try {
    await client.set(`${prefix}${number}`, "x");
    writeSync(out, `${number} ${(Date.now() / 1000).toFixed(3)}\n`);
    await sleep(1);
  } catch {
    await sleep(4);
  }
}

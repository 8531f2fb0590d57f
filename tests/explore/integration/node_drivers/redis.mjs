import { createClient, createClientPool } from "redis";

const url = `redis://127.0.0.1:${process.argv[2]}`;
const redis = await createClient({ url }).connect();
await Promise.all([
  redis.set("key", "mark_first"),
  redis.set("key", "mark_second"),
]);
await redis.multi().incr("mark_in_transaction").exec();
redis.destroy();

const pool = createClientPool({ url }, { minimum: 1, maximum: 1 });
await pool.connect();
await Promise.all([
  pool.get("mark_first_in_pool"),
  pool.execute((client) => client.get("mark_waits_for_pool")),
]);
pool.destroy();

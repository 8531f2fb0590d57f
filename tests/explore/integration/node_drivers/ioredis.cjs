const Redis = require("ioredis");

async function main() {
  const redis = new Redis({ port: process.argv[2], keyPrefix: "shop:" });
  await redis.get("mark_before_connecting");
  await Promise.all([
    redis.set("key", "mark_first"),
    redis.set("key", "mark_second"),
    new Promise((done) => redis.get("mark_callback", done)),
  ]);
  const pipeline = redis.pipeline();
  pipeline.incr("mark_in_pipeline");
  await pipeline.exec();
  await redis.multi().incr("mark_in_transaction").exec();
  await redis.eval("return 1", 1, "mark_script");
  redis.disconnect();
}

main();

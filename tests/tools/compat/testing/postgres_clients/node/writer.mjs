// Writes eight rows in each way that an argument names, and prints "ok", the SQLSTATE, or "lost".
import pg from "pg";

for (const way of process.argv.slice(2)) {
  const client = new pg.Client();
  client.on("error", () => {});
  await client.connect();
  for (let attempt = 0; attempt < 8; attempt++) {
    try {
      if (way === "transaction") await client.query("begin");
      await client.query({ name: way, text: `insert into by_${way} values ($1)`, values: [1] });
      if (way === "transaction") await client.query("commit");
      console.log("ok");
    } catch (error) {
      console.log(error instanceof pg.DatabaseError ? error.code : "lost");
    }
  }
  await client.end();
}

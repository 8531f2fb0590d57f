import pg from "pg";

const options = { host: "127.0.0.1", port: process.argv[2], user: "postgres" };
const SQL = "select $1::text";

for (const max of [1, 2]) {
  const pool = new pg.Pool({ ...options, max });
  async function transaction() {
    const client = await pool.connect();
    await client.query(SQL, ["mark_checked_out"]);
    client.release(); // This starts the query that waits for the connection.
  }
  await Promise.all([
    transaction(),
    pool.query(SQL, ["mark_first_in_pool"]),
    pool.query(SQL, ["mark_second_in_pool"]),
    new Promise((done) => pool.query(SQL, ["mark_callback"], done)),
  ]);
  await pool.end();
}
const client = new pg.Client(options);
await Promise.all([
  client.connect(),
  client.query("select 'mark_before_connecting'"),
  client.query({ name: "prepared", text: SQL, values: ["mark_queued"] }),
]);
await client.end();

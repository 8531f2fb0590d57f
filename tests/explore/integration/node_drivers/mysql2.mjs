import mysql from "mysql2";

const SQL = "select ?";

for (const connectionLimit of [1, 2]) {
  const callbacks = mysql.createPool({ host: "127.0.0.1", port: process.argv[2], user: "root", connectionLimit });
  const pool = callbacks.promise();
  async function transaction() {
    const connection = await pool.getConnection();
    await Promise.all([
      connection.query(SQL, ["mark_checked_out"]),
      connection.execute(SQL, ["mark_queued"]),
    ]);
    connection.release();
  }
  await Promise.all([
    transaction(),
    pool.query(SQL, ["mark_query"]),
    pool.execute(SQL, ["mark_execute"]),
    new Promise((done) => callbacks.query(SQL, ["mark_callback"], done)),
  ]);
  await pool.end();
}

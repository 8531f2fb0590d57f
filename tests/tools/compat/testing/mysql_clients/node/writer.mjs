// Inserts and reads three orders, each in a transaction, and prints each result.
import mysql from "mysql2/promise";

const connection = await mysql.createConnection(`mysql://tester@127.0.0.1:${process.argv[2]}/test`);
for (const id of [1, 2, 3]) {
  try {
    await connection.beginTransaction();
    await connection.execute("insert into orders values (?, ?, ?, ?)", [id, null, new Date(2020, 0, 2, 3, 4, 5), 1.5]);
    await connection.execute("select * from orders where id = ?", [id]);
    await connection.commit();
    console.log("ok");
  } catch (error) {
    console.log(error.fatal || !error.sqlState ? "lost" : String(error.errno));
  }
}
connection.destroy();

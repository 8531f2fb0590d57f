// A request sends a pg-boss job. A worker ships the order in the transaction that completes the job, as in ../river.
// The handler is not idempotent, so it relies on pg-boss to roll back a late worker's transaction. pg-boss does that.
import http from 'http';
import { PgBoss } from 'pg-boss';

const boss = new PgBoss(process.env.DATABASE_URL).on('error', console.error);
await boss.start();
if (process.argv[2] == 'migrate') {
  await boss.createQueue('ship');
  await boss.stop();
} else if (process.argv[2] == 'worker') {
  await boss.work('ship', { transactional: true }, async ([job], tx) => {
    await tx.executeSql('INSERT INTO shipments VALUES ($1)', [job.data.order]);
  });
} else {
  http.createServer(async (request, response) => {
    await boss.send('ship', { order: 1 }).catch(() => { response.statusCode = 500; });
    response.end();
  }).listen(process.argv[2], '127.0.0.1');
}

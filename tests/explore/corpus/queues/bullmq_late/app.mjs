// A request adds a BullMQ job, whose handler is idempotent. The order is shipped when BullMQ reports the job as completed.
// The application relies on BullMQ to refuse a late worker's completion, which it does.
import http from 'http';
import pg from 'pg';
import { Queue, Worker } from 'bullmq';

const { DATABASE_URL, REDIS_URL } = process.env;
const connection = { url: REDIS_URL };
if (process.argv[2] == 'worker') {
  const pool = new pg.Pool({ connectionString: DATABASE_URL }).on('error', console.error);
  new Worker('pack', async job => {
    await pool.query('INSERT INTO parcels VALUES ($1) ON CONFLICT DO NOTHING', [job.data.order]);
  }, { connection })
    .on('completed', job => pool.query('INSERT INTO shipments VALUES ($1)', [job.data.order]).catch(console.error))
    .on('error', console.error);
} else {
  const queue = new Queue('pack', { connection }).on('error', console.error);
  http.createServer(async (request, response) => {
    await queue.add('pack', { order: 1 }).catch(() => { response.statusCode = 500; });
    response.end();
  }).listen(process.argv[2], '127.0.0.1');
}

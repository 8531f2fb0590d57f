// The application of ../bullmq_late on Bee-Queue. The order is shipped when Bee-Queue reports that the job has succeeded.
// Bug: Bee-Queue also accepts a late worker's completion, so the order is shipped twice.
import http from 'http';
import pg from 'pg';
import Queue from 'bee-queue';

const { DATABASE_URL, REDIS_URL } = process.env;
const isWorker = process.argv[2] == 'worker';
const queue = new Queue('pack', { redis: { url: REDIS_URL }, isWorker, getEvents: false }).on('error', console.error);
if (isWorker) {
  const pool = new pg.Pool({ connectionString: DATABASE_URL }).on('error', console.error);
  queue.process(async job => {
    await pool.query('INSERT INTO parcels VALUES ($1) ON CONFLICT DO NOTHING', [job.data.order]);
  });
  queue.on('succeeded', job => pool.query('INSERT INTO shipments VALUES ($1)', [job.data.order]).catch(console.error));
  queue.checkStalledJobs(5000, error => error && console.error(error));
} else {
  http.createServer(async (request, response) => {
    await queue.createJob({ order: 1 }).save().catch(() => { response.statusCode = 500; });
    response.end();
  }).listen(process.argv[2], '127.0.0.1');
}

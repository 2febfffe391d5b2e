// BullMQ, unmodified. It has the same commands as celery_app.py.

import { createRequire } from 'node:module';

// Unlike `import`, this finds the packages in NODE_PATH.
const require = createRequire(import.meta.url);
const { Queue, Worker } = require('bullmq');
const Redis = require('ioredis');

const { QUEUE, REDIS_URL, CONCURRENCY } = process.env;
const connection = new Redis(REDIS_URL, { maxRetriesPerRequest: null });

if (process.argv[2] === 'work') {
  const print = async ({ data }) => void process.stdout.write(`${data.number}\n`);
  new Worker(QUEUE, print, { connection, concurrency: Number(CONCURRENCY) }).on('error', (error) => {
    throw error;
  });
} else {
  const queue = new Queue(QUEUE, { connection, defaultJobOptions: { removeOnComplete: true } });
  await queue.waitUntilReady();
  let next = 0;
  const send = async () => {
    while (next < Number(process.argv[3])) await queue.add('job', { number: next++, text: 'x'.repeat(100) });
  };
  const start = performance.now();
  await Promise.all(Array.from({ length: Number(CONCURRENCY) }, send));
  process.stdout.write(`${(performance.now() - start) / 1000}\n`, () => process.exit(0));
}

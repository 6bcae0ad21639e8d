// Schedules jobs in BullMQ, in bulk and from several connections: node schedule.mjs PORT JOBS CONNECTIONS PAYLOAD
import { Queue } from "bullmq";

const [port, jobs, connections] = process.argv.slice(2, 5).map(Number);
const payload = process.argv[5];
const [JOBS_PER_CALL, DELAY_MS] = [1024, 86_400_000];
const queues = Array.from({ length: connections }, () => new Queue("jobs", { connection: { host: "127.0.0.1", port } }));
await Promise.all(queues.map((queue) => queue.waitUntilReady()));

let left = jobs;
async function fill(queue) {
  while (left > 0) {
    const length = Math.min(left, JOBS_PER_CALL);
    left -= length;
    await queue.addBulk(Array.from({ length }, () => ({ name: "job", data: payload, opts: { delay: DELAY_MS } })));
  }
}

const began = performance.now();
await Promise.all(queues.map(fill));
const seconds = (performance.now() - began) / 1000;
console.log(JSON.stringify({ seconds, waiting: await queues[0].getDelayedCount() }));
await Promise.all(queues.map((queue) => queue.close()));

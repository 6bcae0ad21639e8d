// Runs one load of `tests/bench/clients` and prints its operations per second. The plan comes on standard input.
import { json } from "node:stream/consumers";
import * as felix from "@felix/node";

const plan = await json(process.stdin);
const { stream, count } = plan;
const payload = new Uint8Array(128);
const IN_FLIGHT = 1000;
const CONCURRENCY = 100;
const jobs = Math.ceil(count / 4);

async function timed(operations, work) {
  const began = performance.now();
  await work();
  console.log((1000 * operations) / (performance.now() - began));
}

async function pipeline(start, total = count) {
  const answers = new Array(IN_FLIGHT);
  for (let index = 0; index < total; index++) {
    await answers[index % IN_FLIGHT];
    answers[index % IN_FLIGHT] = start();
  }
  await Promise.all(answers);
}

async function drain(items) {
  let left = count;
  for await (const _ of items) if (--left === 0) return;
}

async function jetstream() {
  const [{ connect }, streams] = await Promise.all([import("@nats-io/transport-node"), import("@nats-io/jetstream")]);
  const connection = await connect({ servers: plan.nats, tls: { caFile: plan.nats_ca } });
  await (await streams.jetstreamManager(connection)).streams.add({ name: stream, subjects: [stream] });
  return streams.jetstream(connection);
}

// Each returns the calls that `timeCall` compares, on a queue without a worker.
const queues = {
  async felix() {
    const queue = (await felix.connect()).queue(stream, { create: true });
    return {
      add: (id) => queue.add({ to: "ann" }, { id }),
      status: (id) => queue.job(id).status(),
      serve: () => void queue.worker((job) => job.json(), { concurrency: CONCURRENCY }).run(),
      roundTrip: async () => (await queue.add({ to: "ann" })).result(),
    };
  },
  async bullmq() {
    const { Queue, QueueEvents, Worker } = await import("bullmq");
    const connection = { host: "127.0.0.1", port: plan.redis };
    const queue = new Queue(stream, { connection });
    let events;
    return {
      add: (jobId) => queue.add("job", { to: "ann" }, { jobId }),
      status: (id) => queue.getJobState(id),
      serve() {
        new Worker(stream, async (job) => job.data, { connection, concurrency: CONCURRENCY });
        events = new QueueEvents(stream, { connection });
        return events.waitUntilReady();
      },
      roundTrip: async () => (await queue.add("job", { to: "ann" })).waitUntilFinished(events),
    };
  },
};

async function timeCall(system, call, inFlight) {
  const queue = await queues[system]();
  const total = Math.ceil(count / (inFlight === 1 ? 100 : 10));
  async function repeat(start, first, end, lanes) {
    let next = first;
    const lane = async () => {
      while (next < end) await start(`job-${next++}`);
    };
    await Promise.all(Array.from({ length: lanes }, lane));
  }
  const warmUp = Math.ceil(total / 10);
  if (call === "status") await repeat(queue.add, 0, warmUp + total, CONCURRENCY);
  if (call === "roundTrip") await queue.serve();
  await repeat(queue[call], 0, warmUp, inFlight);
  await timed(total, () => repeat(queue[call], warmUp, warmUp + total, inFlight));
}

const loads = {
  call: (system, call, inFlight) => timeCall(system, call, Number(inFlight)),
  async publish() {
    const client = await felix.connect();
    await timed(count, () => pipeline(() => client.publish(stream, payload)));
  },
  async receive() {
    const client = await felix.connect();
    await pipeline(() => client.publish(stream, payload));
    await timed(count, () => drain(client.subscribe(stream, { from: "earliest" })));
  },
  async natsPublish() {
    const client = await jetstream();
    await timed(count, () => pipeline(() => client.publish(stream, payload)));
  },
  async natsReceive() {
    const client = await jetstream();
    await pipeline(() => client.publish(stream, payload));
    await timed(count, async () => drain(await (await client.consumers.get(stream)).consume({ max_messages: 10_000 })));
  },
  // Both job loads end when the last job is acknowledged.
  async jobs() {
    const client = await felix.connect();
    await pipeline(() => client.publish(stream, ""), jobs);
    let left = jobs;
    const worker = client.group(stream, "g").worker(() => --left === 0 && worker.stop(), { concurrency: CONCURRENCY });
    await timed(jobs, () => worker.run());
  },
  // The queue loads keep results. They end when the last job's result is stored.
  async queue() {
    const queue = (await felix.connect()).queue(stream, { create: true });
    let left = jobs;
    const handle = (job) => {
      if (--left === 0) worker.stop();
      return job.json();
    };
    const worker = queue.worker(handle, { concurrency: CONCURRENCY });
    await timed(jobs, () => Promise.all([worker.run(), pipeline(() => queue.add({ to: "ann" }), jobs)]));
  },
  async bullmqResults() {
    const { Queue, Worker } = await import("bullmq");
    const connection = { host: "127.0.0.1", port: plan.redis };
    const queue = new Queue(stream, { connection });
    let left = jobs;
    const worker = new Worker(stream, async (job) => job.data, { connection, concurrency: CONCURRENCY });
    const done = new Promise((resolve) => worker.on("completed", () => --left === 0 && resolve()));
    await timed(jobs, () => Promise.all([done, pipeline(() => queue.add("job", { to: "ann" }), jobs)]));
  },
  async bullmq() {
    const { Queue, Worker } = await import("bullmq");
    const connection = { host: "127.0.0.1", port: plan.redis };
    const queue = new Queue(stream, { connection });
    await pipeline(() => queue.add("job", {}, { removeOnComplete: true }), jobs);
    let left = jobs;
    await timed(jobs, () => {
      const worker = new Worker(stream, async () => {}, { connection, concurrency: CONCURRENCY });
      return new Promise((resolve) => worker.on("completed", () => --left === 0 && resolve()));
    });
  },
};

await loads[process.argv[2]](...process.argv.slice(3));
process.exit();

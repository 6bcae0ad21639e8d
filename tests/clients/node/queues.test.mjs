// Checks the queues of the Node.js package. `test_queue_programs.py` runs it.
import assert from "node:assert/strict";
import { after, test } from "node:test";
import { connect, RejectJob } from "@felix/node";

const client = await connect();
after(() => client.close());
const quiet = { logger: { warn() {} } };

test("a job has an id, a status, progress and a result", async () => {
  const queue = client.queue("emails", { create: true });
  const jobs = [await queue.add({ to: "ann" }), await queue.add({ to: "bob" }, { id: "bob" }), await queue.add({})];
  await queue.add({ to: "eve" }, { id: "bob" });
  assert.deepEqual(await jobs[0].status(), { state: "waiting", attempts: 0, progress: null, error: null, dueMs: null });
  const results = Promise.all(jobs.map((job) => job.result()));
  const send = async (job) => {
    await job.progress(50);
    return job.json().to && [job.id, job.json().to];
  };
  await queue.worker(send).runUntilEmpty();
  assert.deepEqual(await results, [[jobs[0].id, "ann"], ["bob", "bob"], null]);
  assert.deepEqual(await queue.job("bob").status(), { state: "done", attempts: 1, progress: 50, error: null, dueMs: null });
});

test("a job without a result says why", async () => {
  const queue = client.queue("failing", { create: true });
  const [rejected, unstorable, later] = [await queue.add(1), await queue.add(2), await queue.add(3, { delayMs: 3_600_000 })];
  await queue.worker((job) => (job.json() === 1 ? new RejectJob("no address") : 2n), quiet).runUntilEmpty();
  await assert.rejects(rejected.result(), { name: "JobFailedError", code: "job_dead", message: /no address/ });
  await assert.rejects(unstorable.result(), { code: "job_dead", message: /convertible to JSON/ });
  await assert.rejects(later.result({ signal: AbortSignal.timeout(50) }), { name: "TimeoutError" });
  assert.equal(await later.cancel(), true);
  await assert.rejects(later.result(), { code: "job_cancelled" });
});

test("the habits of other libraries are refused by name", async () => {
  const queue = client.queue("mistakes", { create: true });
  for (const [call, message] of [
    [() => queue.add("welcome", { to: "ann" }), /no option to/],
    [() => queue.add(1, { delay: 5 }), /delayMs/],
    [() => queue.add(1, { jobId: "a" }), /it takes id/],
    [() => queue.add(1, { priority: 1 }), /no option priority/],
    [() => queue.add(), /data/],
    [() => queue.add({ user: Promise.resolve(1) }), /await/],
    [() => queue.add(new Map([[1, 2]])), /Map/],
    [() => client.transact((txn) => txn.schedule("mistakes", 5000, "x")), /Date/],
    [() => client.transact((txn) => txn.add("c", "k", 1, { once: "a" })), /once/],
    [() => client.queue("q", { keep: 5 }), /keepMs/],
  ]) {
    await assert.rejects(async () => call(), { name: "TypeError", message });
  }
});

test("a transaction adds a job only while a counter stays within its bounds", async () => {
  const queue = client.queue("orders", { create: true });
  await client.createCache("stock");
  await client.counter("stock").add("pens", 1);
  const sell = async (txn) => {
    txn.add("stock", "pens", -1, { min: 0 });
    txn.schedule("orders", new Date(Date.now() + 3_600_000), "{}", { id: "review" });
    return [txn.addJob(queue, { pens: 1 }, { delayMs: 3_600_000 }), await txn.counter("stock", "pens")];
  };
  const [job, left] = await client.transact(sell);
  await assert.rejects(client.transact(sell), { name: "OutOfBoundsError", code: "out_of_bounds" });
  assert.deepEqual([(await job.status()).state, left], ["scheduled", 0n]);
  assert.deepEqual((await client.schedule("orders").waiting()).map(({ id }) => id).sort(), [job.id, "review"].sort());
  await assert.rejects(client.transact((txn) => txn.addJob(queue, 1, { delay: 5 })), { name: "TypeError", message: /delayMs/ });
});

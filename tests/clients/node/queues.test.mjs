// Checks the queues of the Node.js package. `test_queue_programs.py` runs it.
import assert from "node:assert/strict";
import { once } from "node:events";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { connect, RejectJob, transactional } from "@felix/node";

const client = await connect();
after(() => client.close());
const quiet = { logger: { warn() {} } };

/** Resolves with the data of the jobs that ran. Each job's result is its data. */
async function runAll(queue) {
  const ran = [];
  await queue.worker((job) => ran.push(job.json()) && job.json()).runUntilEmpty();
  return ran;
}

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
  await queue.worker((job) => (job.json() === 1 ? new RejectJob("no address") : new Set()), quiet).runUntilEmpty();
  await assert.rejects(rejected.result(), { name: "JobFailedError", code: "job_dead", message: /no address/ });
  await assert.rejects(unstorable.result(), { name: "JobFailedError", code: "result_unusable", message: /convertible to JSON/ });
  assert.equal((await unstorable.status()).state, "done");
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
    [() => queue.add(1, { expires: 5 }), /expiresMs/],
    [() => queue.addMany([{ data: 1 }, { to: "ann" }]), /jobs\[1\] must be .*data/],
    [() => queue.addMany([{ data: 1 }, { data: 2, delay: 5 }]), /jobs\[1\] has no option delay/],
    [() => queue.addMany([{ data: 1 }, { data: 2n }]), /jobs\[1\].data/],
    [() => queue.transactionalWorker(() => {}, { jobTimeoutMs: 5 }), /timeoutMs/],
    [() => client.transact((txn) => txn.cancel("id")), /JobHandle/],
    [() => client.transact(() => {}, { onceKeepMs: 5 }), /without once/],
    [() => queue.add({ user: Promise.resolve(1) }), /await/],
    [() => queue.add(new Map([[1, 2]])), /Map/],
    [() => client.transact((txn) => txn.schedule("mistakes", 5000, "x")), /Date/],
    [() => client.transact((txn) => txn.add("c", "k", 1, { once: "a" })), /once/],
    [() => client.queue("q", { keep: 5 }), /keepMs/],
  ]) {
    await assert.rejects(async () => call(), { name: "TypeError", message });
  }
  assert.deepEqual(await queue.jobs("waiting"), { jobs: [], next: null });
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

test("a bigint comes back exactly, and nothing else becomes one", async () => {
  const queue = client.queue("integers", { create: true });
  const results = [2n, { sums: [-(2n ** 70n), 2n ** 53n + 1n] }, [7, 2 ** 60, 1e21, 0.1234567890123456, '1\t"12345678901234567890']];
  const jobs = await queue.addMany(results.map((_, data) => ({ data })));
  const handle = async (job) => {
    await job.progress(5n);
    return results[job.json()];
  };
  await queue.worker(handle).runUntilEmpty({ raiseErrors: true });
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), results);
  const listed = (await queue.jobs("done")).jobs;
  assert.deepEqual(listed.map(({ id, result }) => [id, result]), jobs.map(({ id }, at) => [id, results[at]]));
  assert.equal((await jobs[0].status()).progress, 5n);
});

test("adds that are not awaited keep their order, and each says whether it added a job", async () => {
  const [queue, ran] = [client.queue("ordered", { create: true }), []];
  const numbers = Array.from({ length: 200 }, (_, number) => number);
  const adds = numbers.map((number) => queue.add(number, { key: "k", id: number % 3 ? `id-${number}` : undefined }));
  const many = queue.addMany([{ data: "repeat", id: "id-1" }, { data: 200, key: "k" }]);
  const jobs = (await Promise.all([...adds, many])).flat();
  assert.deepEqual(jobs.map((job) => job.added), [...numbers.map(() => true), false, true]);
  await queue.worker((job) => void ran.push(job.json())).runUntilEmpty();
  assert.deepEqual([ran, queue.job("id-1").added], [[...numbers, 200], null]);
});

test("a job expires, its id takes a new job, and retry runs that now", async () => {
  const queue = client.queue("expiring", { create: true, keepMs: 60_000 });
  const job = await queue.add("stale", { id: "j", expiresMs: 50 });
  await assert.rejects(job.result(), { name: "JobFailedError", code: "job_expired" });
  assert.equal((await queue.add("fresh", { id: "j", delayMs: 3_600_000 })).added, true);
  assert.equal(await job.retry(), true);
  await queue.worker((running) => running.json()).runUntilEmpty();
  assert.equal(await job.result(), "fresh");
  const stream = (await client.listStreams()).find(({ name }) => name === queue.name);
  assert.deepEqual(stream.queue, { group: "workers", keepMs: 60_000, removesFinished: true });
});

test("an id lives as long as its job, and then for keep", async () => {
  const queue = client.queue("brief", { create: true, keepMs: 1000 });
  const [job, witness] = await queue.addMany([{ data: "first", id: "j" }, { data: "witness", id: "w" }]);
  await witness.cancel();
  while ((await witness.status()).state !== "unknown") await setTimeout(50);
  assert.deepEqual([(await queue.add("second", { id: "j" })).added, (await job.status()).state], [false, "waiting"]);
  const beforeTheEnd = performance.now();
  assert.deepEqual(await runAll(queue), ["first"]);
  while (!(await queue.add("third", { id: "j" })).added) await setTimeout(50);
  assert.ok(performance.now() - beforeTheEnd >= 1000);
});

test("a cancelled or dead job is replaced by the next with its id, and a done one is not", async () => {
  const [queue, ids] = [client.queue("replaced", { create: true }), ["cancelled", "dead", "done"]];
  const [cancelled] = await queue.addMany(ids.map((id) => ({ data: "first", id })));
  await cancelled.cancel();
  await queue.worker((job) => (job.id === "dead" ? new RejectJob("bad data") : job.json()), quiet).runUntilEmpty();
  const jobs = await queue.addMany(ids.map((id) => ({ data: "corrected", id })));
  assert.deepEqual([jobs.map((job) => job.added), await runAll(queue)], [[true, true, false], ["corrected", "corrected"]]);
  assert.deepEqual(await Promise.all(jobs.map((job) => job.result())), ["corrected", "corrected", "first"]);
});

test("the jobs of a transaction keep their order, with and without ids", async () => {
  const queue = client.queue("committed", { create: true });
  const numbers = Array.from({ length: 20 }, (_, number) => number);
  for (const number of numbers.filter((it) => it % 2 === 0)) {
    await client.transact((txn) => {
      txn.addJob(queue, number, { key: "k", id: `id-${number}` });
      txn.addJob(queue, number + 1, { key: "k" });
    });
  }
  assert.deepEqual(await runAll(queue), numbers);
});

test("a dead job that runs again shows no progress of its dead attempt", async () => {
  const queue = client.queue("redriven", { create: true });
  const job = await queue.add(1);
  await queue.worker((running) => running.progress("half").then(() => new RejectJob("broken")), quiet).runUntilEmpty();
  assert.equal((await job.status()).progress, "half");
  await queue.group.redrive();
  await runAll(queue);
  assert.deepEqual(await job.status(), { state: "done", attempts: 1, progress: null, error: null, dueMs: null });
});

test("an account that may only publish follows its own jobs, and no others", async () => {
  const queue = client.queue("own", { create: true });
  const other = await queue.add("other");
  const web = await connect({ token: process.env.PUBLISHER_TOKEN });
  try {
    const job = await web.queue("own").add("own");
    assert.equal((await job.status()).state, "waiting");
    assert.deepEqual(await Promise.all([job.result(), runAll(queue)]), ["own", ["other", "own"]]);
    for (const call of ["status", "result", "cancel"]) await assert.rejects(web.queue("own").job(other.id)[call](), { code: "forbidden" });
  } finally {
    await web.close();
  }
});

test("a test can run a queue's delayed job at once, and gets the error of a handler that always throws", async () => {
  const queue = client.queue("tested", { create: true });
  const job = await queue.add("later", { delayMs: 3_600_000 });
  await queue.worker((running) => running.json()).runUntilEmpty({ skipDelays: true });
  assert.equal(await job.result(), "later");
  await queue.add("crashes");
  await assert.rejects(queue.worker(() => Promise.reject(new RangeError()), quiet).runUntilEmpty({ raiseErrors: true }), RangeError);
});

for (const kind of ["worker", "transactionalWorker"]) {
  test(`cancelling a job aborts the signal of a ${kind}'s handler, and is no failure`, async () => {
    const [queue, failures] = [client.queue(`cancelled-${kind}`, { create: true }), []];
    const job = await queue.add(1);
    const handle = async (...given) => {
      const { signal } = given.at(-1);
      await Promise.all([once(signal, "abort"), job.cancel()]);
      worker.stop();
      signal.throwIfAborted();
    };
    const worker = queue[kind](handle, { onFailure: (failure) => failures.push(failure) });
    await worker.run();
    assert.deepEqual([(await job.status()).state, failures], ["cancelled", []]);
  });
}

test("a progress report that is not awaited and comes too late does not end the process", async () => {
  const queue = client.queue("unawaited", { create: true });
  const [cancelled, other] = await queue.addMany([{ data: 1 }, { data: 2 }]);
  const handle = async (job) => {
    if (job.id !== cancelled.id) return job.json();
    await cancelled.cancel();
    job.progress("ignored");
    await assert.rejects(job.progress("awaited"), { code: "stale_claim" });
  };
  await queue.worker(handle).runUntilEmpty({ raiseErrors: true });
  assert.equal(await other.result(), 2);
});

test("a transactional handler has an id, progress and a result, also beside a plain one", async () => {
  const [exact, plain] = [client.queue("exact", { create: true }), client.queue("plain", { create: true })];
  await client.createCache("sums");
  const handle = async (txn, job) => {
    await job.progress(50);
    txn.add("sums", "total");
    txn.cancel(exact.job(`timeout of ${job.id}`));
    return job.json() ? [job.id, await txn.counter("sums", "total")] : new RejectJob("no data");
  };
  await exact.transactionalWorker(handle).runUntilEmpty();
  const [job, timeout] = await exact.addMany([{ data: 1, id: "j" }, { data: 2, id: "timeout of j", delayMs: 3_600_000 }]);
  const [rejected, other] = [await exact.add(0), await plain.add(3)];
  await client.worker([[exact, transactional(handle)], [plain, (it) => it.json()]], quiet).runUntilEmpty();
  assert.deepEqual([await job.result(), (await job.status()).progress, await other.result()], [["j", 1n], 50, 3]);
  assert.deepEqual([(await timeout.status()).state, (await rejected.status()).state], ["cancelled", "dead"]);
  assert.equal(await client.counter("sums").get("total"), 1n);
});

test("a transaction with once has one effect, and every repeat gets its result", async () => {
  await client.createCache("charges");
  const charge = (txn) => {
    txn.add("charges", "count");
    return txn.counter("charges", "count");
  };
  assert.deepEqual(await Promise.all([1, 2, 3].map(() => client.transact(charge, { once: "request" }))), [1n, 1n, 1n]);
  for (const body of [(txn) => txn.add("charges", "count"), assert.fail]) {
    assert.equal(await client.transact(body, { once: "other", onceCache: "charges", onceKeepMs: 60_000 }), undefined);
  }
  assert.equal(await client.counter("charges").get("count"), 2n);
});

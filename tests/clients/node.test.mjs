// Checks what only the Node.js package promises. `test_node.py` runs it in a project that has installed the package.
import assert from "node:assert/strict";
import { once } from "node:events";
import { readSync, writeSync } from "node:fs";
import { createRequire } from "node:module";
import { after, test } from "node:test";
import { Worker } from "node:worker_threads";
import * as felix from "@felix/node";

const client = await felix.connect();
after(() => client.close());

/** Calls a method of `Dev` in dev.py. */
function dev(...words) {
  const [calls, answers] = JSON.parse(process.env.DEV_PIPES);
  writeSync(calls, `${JSON.stringify(words)}\n`);
  const buffer = Buffer.alloc(65536);
  let answer = "";
  while (!answer.endsWith("\n")) {
    const length = readSync(answers, buffer);
    assert.ok(length > 0, `${words[0]} failed`);
    answer += buffer.toString("utf8", 0, length);
  }
  return JSON.parse(answer);
}
const create = (kind, settings = {}) => dev("create", kind, settings);
// With one copy, only the test's records take offsets.
const ONE_LOG = { shards: 1, replication_factor: 1, consistency: "Leader" };
const offsetsOf = (stream) => dev("offsets", stream).map(BigInt);

test("import and require give the same classes", () => {
  assert.equal(createRequire(import.meta.url)("@felix/node").FelixError, felix.FelixError);
});

test("calls that are not awaited one by one take effect in order", async () => {
  const name = create("cache");
  const [cache, counter] = [client.cache(name), client.counter(name)];
  const numbers = Array.from({ length: 200 }, (_, index) => BigInt(index + 1));
  for (const key of "abcde") {
    assert.deepEqual(await Promise.all(numbers.map(() => counter.add(key, 1))), numbers);
    const calls = [...numbers.map((number) => cache.put(key, `${number}`)), cache.getText(key), cache.delete(key)];
    assert.equal((await Promise.all(calls)).at(-2), "200");
  }
});

test("bad arguments reject with the usual errors and write nothing", async () => {
  const [stream, counter] = [create("stream"), client.counter(create("cache"))];
  const endless = [];
  endless.push(endless);
  for (const payload of [undefined, 7, {}, Symbol(), endless, () => {}]) {
    await assert.rejects(client.publish(stream, payload), TypeError);
  }
  await assert.rejects(client.publish(stream, "x", { headers: "a" }), TypeError);
  await assert.rejects(counter.add("k", 1.5), TypeError);
  for (const delta of [2 ** 53, 2n ** 63n, 2n ** 64n]) await assert.rejects(counter.add("k", delta), RangeError);
  await assert.rejects(client.subscribe(stream, { from: -1 }).next(), RangeError);
  await assert.rejects(client.group(stream, "g").worker(() => {}, { concurrency: 0 }).run(), RangeError);
  await assert.rejects(client.subscribe("missing").started(), { name: "RefusedError", code: "not_found" });
  assert.deepEqual([await client.publish(stream, new Uint8Array(300_000).buffer)], offsetsOf(stream));
});

test("jobs are scheduled in bulk, listed in pages and cancelled", async () => {
  const schedule = client.schedule(create("stream", { shards: 1 }));
  const job = (_, n) => ({ at: new Date(Date.UTC(new Date().getUTCFullYear() + 5) + n), payload: "x", id: `${n}` });
  const added = await schedule.addMany(Array.from({ length: 1002 }, job));
  assert.ok(await schedule.cancel("0"));
  const listed = [];
  for await (const { id, shard, dueMs } of schedule.list()) listed.push({ id, shard, dueMs });
  assert.deepEqual(listed, added.slice(1));
});

test("counters expire, and are listed and deleted", async () => {
  const cache = create("cache");
  const counter = client.counter(cache);
  assert.equal(await counter.add("a", 2, { ttlMs: 60_000, once: "first" }), 2n);
  await client.transact((txn) => txn.add(cache, "b", 1, { ttlMs: 60_000 }));
  for (const [key, sum] of [["a", 3n], ["b", 2n]]) {
    const { value, expiresInMs } = await counter.addTimed(key, 1, { ttlMs: 600_000, once: key });
    assert.ok(value === sum && expiresInMs > 0 && expiresInMs <= 60_000);
  }
  assert.deepEqual([await counter.delete("b"), await counter.delete("b")], [2n, null]);
  const listed = [];
  for await (const row of counter.list()) listed.push(row);
  assert.deepEqual(listed, [{ key: "a", value: 3n }]);
});

test("each record of an idempotent or conditional batch has its own key and headers", async () => {
  const stream = create("stream", ONE_LOG);
  const batch = [{ payload: "1", key: "a", headers: { own: "x" } }, "2"];
  const shared = { key: "b", headers: { all: "y" } };
  const first = await (await client.producer(stream)).publishBatch(batch, shared);
  await assert.rejects(client.publishBatch(stream, batch, { ...shared, atOffset: first }), felix.ConflictError);
  await client.publishBatch(stream, batch, { ...shared, atOffset: first + 2n });
  const seen = [];
  for await (const { key, headers } of client.subscribe(stream, { from: "earliest" })) {
    if (seen.push(`${Buffer.from(key)} ${Object.keys(headers)}`) === 4) break;
  }
  assert.deepEqual(seen, ["a all,own", "b all", "a all,own", "b all"]);
});

test("closing finishes publishes and ends readers, and later calls fail", async () => {
  const [stream, own] = [create("stream"), await felix.connect()];
  const events = own.subscribe(create("stream"));
  await events.started();
  const [ended, offsets] = [events.next(), Array.from({ length: 3000 }, () => own.publish(stream, "x"))];
  await own[Symbol.asyncDispose]();
  assert.deepEqual(await Promise.all(offsets), offsetsOf(stream));
  assert.equal((await ended).done, true);
  await assert.rejects(own.publish(stream, "x"), felix.ClosedError);
});

test("an aborted read or poll loses no record", async () => {
  const [stream, stop] = [create("stream"), new AbortController()];
  const [events, group] = [client.subscribe(stream, { signal: stop.signal }), client.group(stream, "g")];
  await events.started();
  const timedOut = { name: "TimeoutError" };
  await assert.rejects(events.next({ signal: AbortSignal.timeout(50) }), timedOut);
  await assert.rejects(group.poll(0, { waitMs: 60_000, visibilityMs: 3.6e6, signal: AbortSignal.timeout(50) }), timedOut);
  await assert.rejects(client.publish(stream, "never", { signal: AbortSignal.abort() }), { name: "AbortError" });
  const offset = await client.publish(stream, "ünïcödé");
  assert.equal((await events.next()).value.text(), "ünïcödé");
  const [job] = await group.poll(0, { waitMs: 120_000 });
  assert.deepEqual([job.offset, job.attempts], [offset, 1]);
  const waiting = events.next();
  stop.abort();
  await assert.rejects(waiting, { name: "AbortError" });
});

test("a slow consumer uses bounded memory", async () => {
  const [stream, payload] = [create("stream"), new Uint8Array(256 * 1024)];
  const events = client.subscribe(stream);
  await events.started();
  const [before, first] = [process.memoryUsage.rss(), await client.publish(stream, "first")];
  for (let index = 0; index < 400; index++) {
    await client.publish(stream, payload);
    if (index % 20 === 0) globalThis.gc();
  }
  assert.equal((await events.next()).value.offset, first);
  assert.ok(process.memoryUsage.rss() - before < 60 * 2 ** 20, "100 MiB of events are not buffered");
  events.close();
});

test("conditions, pages and times", async () => {
  const [stream, cache] = [create("stream", ONE_LOG), client.cache(create("cache"))];
  assert.equal(await client.publishBatch(stream, ["a", "b"], { atOffset: 0 }), 0n);
  await assert.rejects(client.publishBatch(stream, ["c"], { atOffset: 0n }), { name: "ConflictError", nextOffset: 2n });
  const commit = () => client.commit(stream, "e", "x", { state: { k: "v" }, ifVersions: { k: null } });
  await commit();
  await assert.rejects(commit(), { currentVersion: 2n });
  assert.equal(await client.offsetForTime(stream, new Date(0)), 0n);
  const { version } = await cache.putIf("a", "1", "absent");
  await cache.put("b", "2", { ttlMs: 3.6e6 });
  assert.equal((await cache.getVersioned("a")).version, version);
  assert.equal((await cache.deleteIf("a", version)).applied, true);
  const keys = [];
  for await (const entry of cache.list()) keys.push(entry.key);
  assert.deepEqual(keys, ["b"]);
});

test("a worker records failures, and gives back what outlasts the grace", async () => {
  const [stream, stop] = [create("stream", { shards: 1 }), new AbortController()];
  const group = client.group(stream, "g");
  await group.setRetryPolicy({ attempts: 1 });
  await group.configure({ shared: true, maxRunning: 5, rate: { jobs: 100, perMs: 1000 } });
  await client.publishBatch(stream, ["bad", "stuck"], { key: "k" });
  let abandoned;
  const handle = (job, { signal }) => {
    if (job.text() === "bad") throw new RangeError("too much");
    stop.abort();
    abandoned = once(signal, "abort");
    return abandoned;
  };
  await group.worker(handle, { graceMs: 100, signal: stop.signal }).run();
  await abandoned;
  const [letter] = await group.deadLetters();
  assert.match(letter.reason, /^RangeError: too much\n {2}at handle \(node.test.mjs:/);
  const [job] = await group.poll(0, { waitMs: 120_000 });
  assert.deepEqual([job.text(), job.attempts], ["stuck", 1]);
  await group.ack(job);
  assert.equal(await group.discard(letter), 1);
  assert.ok(dev("is_finished", stream, "g"));
});

test("a transaction runs again after a changed key, and one with a bad write changes nothing", async () => {
  const [stream, cache, seen] = [create("stream"), create("cache"), []];
  const bad = client.transact((txn) => {
    txn.publish(stream, "discarded");
    txn.put(cache, "k", 7);
  });
  await assert.rejects(bad, TypeError);
  const single = await client.transaction();
  single.publish(stream, "aborted");
  single.check(cache, "k", { version: 12345 });
  await assert.rejects(single.commit(), { name: "ConflictError", code: "condition_failed" });
  assert.throws(() => single.add(cache, "n"), { code: "transaction_ended" });
  const runs = await client.transact(async (txn) => {
    seen.push(await txn.getText(cache, "k"));
    if (seen.length === 1) await client.cache(cache).put("k", "other");
    txn.publish(stream, `run ${seen.length}`, { key: "k" });
    txn.add(cache, "n", 2);
    return seen.length;
  });
  assert.deepEqual([runs, seen, await client.counter(cache).get("n")], [2, [null, "other"], 2n]);
  for await (const event of client.subscribe(stream, { from: "earliest" })) {
    assert.equal(event.text(), "run 2");
    break;
  }
});

test("a transaction's error counts only if its reads still hold, and a passed bound names its counter", async () => {
  const cache = create("cache");
  const reactions = [
    [() => Promise.reject(new SyntaxError("own")), SyntaxError],
    [(txn) => txn.abort(), { code: "transaction_ended" }],
    [(txn) => txn.put(cache, "k", 7), TypeError],
    [(txn) => txn.add(cache, "pens", -1, { min: 0 }), { name: "OutOfBoundsError", cache, key: "pens" }],
  ];
  for (const [react, error] of reactions) {
    let runs = 0;
    const failing = client.transact(async (txn) => {
      await txn.get(cache, "read");
      if (++runs === 1) await client.cache(cache).put("read", "changed");
      return react(txn);
    });
    await assert.rejects(failing, error);
    assert.equal(runs, 2);
  }
});

test("a transaction finishes a job only for the group that delivered it", async () => {
  const stream = create("stream", { shards: 1 });
  await client.publish(stream, "job");
  const [job] = await client.group(stream, "g").poll(0, { waitMs: 120_000 });
  const finish = (group) => client.transact((txn) => txn.ack(client.group(stream, group), job));
  await assert.rejects(finish("other"), { code: "invalid_request" });
  await finish("g");
});

test("a worker with an invalid timeout stops without spending an attempt", async () => {
  const stream = create("stream", { shards: 1 });
  await client.publish(stream, "job");
  const group = client.group(stream, "g");
  const worker = group.transactionalWorker(() => {}, { timeoutMs: 15_000_000 });
  await assert.rejects(worker.run(), { code: "invalid_transaction_timeout" });
  const [job] = await group.poll(0, { waitMs: 120_000 });
  assert.equal(job.attempts, 1);
});

test("a token function is asked again, and its error is reported", async () => {
  const tokens = ["nonsense", process.env.DEV_TOKEN];
  const token = async () => tokens.shift() ?? Promise.reject(new Error("none left"));
  await (await felix.connect({ token })).close();
  await assert.rejects(felix.connect({ token }), { name: "UnauthorizedError", message: /none left/ });
});

test("a thread can be terminated while it reads", async () => {
  const stream = create("stream");
  const program = `require("node:module").createRequire("${import.meta.url}")("@felix/node").connect().then(async (client) => {
    const events = client.subscribe("${stream}");
    await events.started();
    require("node:worker_threads").parentPort.postMessage("reading");
    await events.next();
  })`;
  const thread = new Worker(program, { eval: true });
  await once(thread, "message");
  await thread.terminate();
  assert.equal(typeof (await client.publish(stream, "x")), "bigint");
});

function* generator() {}
async function* asyncGenerator() {}

test("a generator function is refused at once", async () => {
  const [stream, cache] = [create("stream"), client.cache(create("cache"))];
  const group = client.group(stream, "g");
  const refusal = { name: "TypeError", message: /must not be a generator.*remove the \*/ };
  for (const handler of [generator, asyncGenerator, generator.bind(null), asyncGenerator.bind(null).bind(null)]) {
    assert.throws(() => group.worker(handler), refusal);
    assert.throws(() => group.transactionalWorker(handler), refusal);
    await assert.rejects(client.transact(handler), refusal);
    assert.throws(() => client.subscribe(stream, { onNotice: handler }), refusal);
    assert.throws(() => cache.watch({ onNotice: handler }), refusal);
  }
});

// Only their results show that these have not run. The last is a generator as a compiler rewrites it.
const hidden = [
  () => generator(),
  () => asyncGenerator(),
  () => Promise.resolve().then(generator),
  () => Promise.resolve().then(asyncGenerator),
  () => ({ next() {}, throw() {}, return() {} }),
];

for (const kind of ["worker", "transactionalWorker"]) {
  test(`a job of a ${kind} fails if its handler returns a generator`, async () => {
    const [stream, stop] = [create("stream", { shards: 1 }), new AbortController()];
    const group = client.group(stream, "g");
    const numbers = hidden.map((_, number) => `${number}`);
    await group.setRetryPolicy({ attempts: 1 });
    await client.publishBatch(stream, [...numbers, "last"], { key: "k" });
    const handle = (job) => (job.text() === "last" ? stop.abort() : hidden[job.json()]());
    const handler = kind === "worker" ? handle : (_, job) => handle(job);
    await group[kind](handler, { signal: stop.signal }).run();
    const letters = await group.deadLetters();
    assert.equal(letters.length, hidden.length);
    for (const { reason } of letters) assert.match(reason, /^TypeError: .* returned a generator/);
  });
}

test("a transaction does not commit if its body returns a generator", async () => {
  const cache = create("cache");
  for (const wrapper of hidden) {
    const body = (txn) => {
      txn.put(cache, "k", "half");
      return wrapper();
    };
    await assert.rejects(client.transact(body), { name: "TypeError", message: /returned a generator/ });
  }
  assert.equal(await client.cache(cache).get("k"), null);
});

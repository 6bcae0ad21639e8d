// What the package does with the mistakes that people make first. `test_node_applications.py` runs it.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { after, test } from "node:test";
import { setImmediate as nextTurn } from "node:timers/promises";
import * as felix from "@felix/node";

const { CACHE, SEVENS, UNTOUCHED, SCRATCH } = process.env;
const client = await felix.connect();
const cache = client.cache(CACHE);
const counter = client.counter(CACHE);
const later = new Date(Date.now() + 86_400_000);
after(() => client.close());

async function first(items) {
  for await (const item of items) return item;
}

/** Stores "7" in every way that the package can, and reads it back. */
async function storeSevens() {
  await client.publish(SEVENS, "7", { key: "7", headers: new Headers({ seven: "7" }) });
  await client.commit(SEVENS, "7", "7", { state: { seven: "7" } });
  await client.schedule(SEVENS).add(later, "7", { key: "7" });
  const group = client.group(SEVENS, "g");
  const [job] = await group.poll(0, { waitMs: 120_000, maxRecords: 1 });
  await group.setAside(job, "unlucky");
  await cache.put("seven", "7");
  const notices = [];
  const watch = cache.watch({ key: "seven", onNotice: (notice) => notices.push(notice) });
  return {
    job,
    event: await first(client.subscribe(SEVENS, { from: "earliest" })),
    letter: (await group.deadLetters())[0],
    progress: (await group.describe())[0],
    waiting: await first(client.schedule(SEVENS).list()),
    state: await client.stateOf(SEVENS, "seven", { entity: "7" }),
    value: await cache.get("seven"),
    versioned: await cache.getVersioned("seven"),
    entry: await first(cache.list("seven")),
    change: (await watch.next()).value,
    read: await client.transact((txn) => txn.get(CACHE, "seven")),
    refused: await cache.putIf("seven", "8", "absent"),
    deleted: await cache.delete("seven"),
    deletion: await first(watch),
    notice: notices[0],
    added: await counter.addTimed("sum", 7, { ttlMs: 3_600_000 }),
    sum: await first(counter.list("sum")),
    error: await client.commit(SEVENS, "7", "8", { ifVersions: { seven: null } }).catch((error) => error),
  };
}
const sevens = await storeSevens();

test("a stored 7 is 7 wherever it is returned, and still a plain Uint8Array", () => {
  const { event, job, letter, waiting, state, value, versioned, entry, change, read, deleted } = sevens;
  const payloads = [event, job, state, versioned, entry, change].map(({ bytes }) => bytes);
  const keys = [event, job, letter, waiting].map(({ key }) => key);
  const others = [value, read, deleted, letter.payload, waiting.payload, event.headers.seven, event.bytes.slice()];
  for (const bytes of [...payloads, ...keys, ...others]) {
    assert.deepEqual([Number(bytes), Number.parseInt(bytes, 10), JSON.parse(bytes), `${bytes}`], [7, 7, 7, "7"]);
    assert.deepEqual(bytes, Uint8Array.of(55));
    assert.deepEqual(structuredClone(bytes), Uint8Array.of(55));
  }
  assert.equal(value.toString("hex"), "37");
  assert.notEqual(event.bytes.slice().buffer, event.bytes.buffer);
  assert.equal({ ...event }.bytes, event.bytes);
});

test("bytes that are not UTF-8 print without loss", async () => {
  await cache.put("binary", Uint8Array.of(255, 1));
  const value = await cache.get("binary");
  assert.deepEqual([`${value}`, JSON.stringify(value)], ["255,1", '{"base64":"/wE="}']);
  await assert.rejects(cache.getText("binary"), TypeError);
});

test("every returned object has JSON, with its offsets and bytes as text", () => {
  const json = JSON.parse(JSON.stringify(sevens));
  const { offset, timeMs } = sevens.event;
  const record = { shard: 0, bytes: "7", key: "7", timeMs, offset: `${offset}`, headers: { seven: "7" } };
  assert.deepEqual(json.event, { ...record, stream: SEVENS, isTombstone: false });
  assert.deepEqual([json.job.bytes, json.letter.payload, json.change.bytes, json.value, json.sum.value], Array(5).fill("7"));
  assert.deepEqual(json.refused, { applied: false, version: `${sevens.versioned.version}` });
  assert.deepEqual([json.error.code, json.error.currentVersion], ["version_mismatch", `${sevens.state.version}`]);
  assert.deepEqual(sevens.sum, { key: "sum", value: 7n });
});

test("an unknown option or a wrong type is a TypeError that says what the call takes, and nothing is written", async () => {
  const group = client.group(UNTOUCHED, "g");
  const schedule = client.schedule(UNTOUCHED);
  const producer = await client.producer(UNTOUCHED);
  const rejected = [
    [() => cache.put("lost", "v", { ttl: 60 }), /^Cache\.put has no option ttl; it takes ttlMs, signal$/],
    [() => cache.put("lost", "v", { EX: 60 }), /it takes .*ttlMs/],
    [() => cache.put("lost", "v", { NX: true }), /no option NX/],
    [() => cache.put("lost", "v", { colour: "red", ttlMs: 60_000 }), /no option colour/],
    [() => cache.put("lost", "v", 60), /options must be an object such as \{ ttlMs/],
    [() => cache.put("lost", "v", { ttlMs: "60" }), /ttlMs must be a number of milliseconds, but is a string/],
    [() => cache.put("lost", "v", { ttlMs: later }), /ttlMs must be a number/],
    [() => cache.put("lost", { a: 1 }), /value must be bytes or a string.*JSON\.stringify/],
    [() => cache.tryPut("lost", "v", "absent", { ttl_seconds: 60 }), /it takes .*ttlMs/],
    [() => cache.tryPut("lost", "v", 3), /condition must be/],
    [() => cache.get("lost", { timeout: 5 }), /it takes signal$/],
    [() => cache.get("lost", AbortSignal.abort()), /options must be an object such as \{ signal \}/],
    [() => counter.add("lost", 1, { ttl: 60 }), /it takes .*ttlMs/],
    [() => counter.addTimed("lost", 1), /ttlMs must be/],
    [() => client.publish(UNTOUCHED, "x", { delay: 5 }), /no option delay/],
    [() => producer.publish("x", { delayMs: 5 }), /no option delay/],
    [() => client.publishBatch(UNTOUCHED, [{ payload: "x", delay: 5 }]), /no option delay/],
    [() => client.commit(UNTOUCHED, "e", "x", { if_versions: {} }), /it takes .*ifVersions/],
    [() => client.stateOf(UNTOUCHED, "k"), /entity must be/],
    [() => client.offsetForTime(UNTOUCHED, "noon"), /at must be a valid Date/],
    [() => client.transact((txn) => txn.put(CACHE, "lost", "v", { ttl: 60 })), /it takes .*ttlMs/],
    [() => schedule.addMany([{ at: later, payload: "x", jobId: "1" }]), /it takes .*id/],
    [() => schedule.addRecurring("r", "* * * * *", "x", { timezone: "UTC" }), /it takes .*timeZone/],
    [() => group.poll(0, { wait: 5 }), /it takes .*waitMs/],
    [() => group.nack(sevens.job, "5s"), /delayMs must be/],
    [() => group.ack(), /job must be/],
    [() => group.setRetryPolicy({ retries: 3 }), /it takes .*attempts/],
    [() => group.configure({ rate: { jobs: 1, per: 1 } }), /it takes .*perMs/],
    [() => felix.connect({ host: "127.0.0.1", port: 5000 }), /^connect has no option host; it takes .*brokers/],
    [() => felix.connect({ caFile: 1 }), /caFile must be a string/],
  ];
  for (const [mistake, message] of rejected) await assert.rejects(mistake(), { name: "TypeError", message });
  const thrown = [
    [() => client.subscribe(UNTOUCHED, { start: 0 }), /it takes .*from/],
    [() => cache.watch({ keyPrefix: "a" }), /it takes .*prefix/],
    [() => group.worker(() => {}, { grace: 5 }), /it takes .*graceMs/],
    [() => group.worker(() => {}, { attempts: 5 }), /no option attempts/],
  ];
  for (const [mistake, message] of thrown) assert.throws(mistake, { name: "TypeError", message });
  await assert.rejects(schedule.add(60_000, "x"), { name: "RangeError", message: /before the year 2000/ });
  await assert.rejects(cache.put("lost", "v", { ttlMs: -1 }), { name: "RangeError", message: /ttlMs must be from 0/ });
  assert.deepEqual([await cache.get("lost"), await counter.get("lost"), await schedule.waiting()], [null, null, []]);
  await client.publish(UNTOUCHED, "first");
  assert.equal((await first(client.subscribe(UNTOUCHED, { from: "earliest" }))).text(), "first");
});

test("an option without a value counts as absent", async () => {
  await cache.put("absent", "a", { ttl: undefined, ttlMs: null });
  assert.equal(await cache.getText("absent"), "a");
});

test("a lifetime that is a bigint is in milliseconds too", async () => {
  const { expiresInMs } = await counter.addTimed("bigint", 1, { ttlMs: 60_000n });
  assert.ok(expiresInMs <= 60_000, `${expiresInMs}`);
});

test("tryPut and tryDelete resolve with whether they wrote", async () => {
  assert.deepEqual([await cache.tryPut("try", "a", "absent"), await cache.tryPut("try", "b", "absent")], [true, false]);
  const old = await cache.getVersioned("try");
  assert.deepEqual([await cache.tryPut("try", "c", old), await cache.tryPut("try", "d", old)], [true, false]);
  const { version } = await cache.getVersioned("try");
  assert.deepEqual([await cache.tryDelete("try", old.version), await cache.tryDelete("try", version)], [false, true]);
});

test("an error has the frame of the caller that awaits it", async () => {
  const { signal } = new AbortController();
  const calls = [
    () => client.cache("missing").get("k"),
    () => client.cache("missing").tryPut("k", "v", "absent", { signal }),
    () => client.publish("missing", "x"),
    () => client.group("missing", "g").describe(),
    () => client.subscribe("missing").started(),
    () => first(client.subscribe("missing")),
    () => first(client.cache("missing").list()),
    () => client.transact((txn) => txn.get("missing", "k")),
    () => felix.connect({ context: "missing" }),
    () => cache.put("k", 7),
  ];
  async function checkOut(call) {
    await call();
  }
  for (const call of calls) await assert.rejects(checkOut(call), { stack: /at (async )?checkOut / }, `${call}`);
});

test("a transaction that is aborted while its body runs does not commit", async () => {
  const stop = new AbortController();
  const body = (txn) => {
    txn.put(CACHE, "late", "v");
    stop.abort();
  };
  await assert.rejects(client.transact(body, { signal: stop.signal }), { name: "AbortError" });
  await client.transact((txn) => txn.put(CACHE, "after", "v"));
  assert.equal(await cache.get("late"), null);
});

test("a call that fails after its abort is no unhandled rejection", async () => {
  const unhandled = [];
  process.on("unhandledRejection", (error) => unhandled.push(error));
  const stop = new AbortController();
  const aborted = client.cache("missing").get("k", { signal: stop.signal });
  stop.abort();
  await assert.rejects(aborted, { name: "AbortError" });
  for (const _ of [1, 2]) await assert.rejects(client.cache("missing").get("k"), { code: "not_found" });
  await nextTurn();
  assert.deepEqual(unhandled, []);
});

test("many calls share a signal without a warning about listeners, and leave none behind", async () => {
  const stop = new AbortController();
  const { signal } = stop;
  await Promise.all(Array.from({ length: 20 }, () => client.publish(SCRATCH, "x", { signal })));
  await nextTurn();
  assert.equal(getEventListeners(signal, "abort").length, 0);
  const reads = Array.from({ length: 12 }, () => client.subscribe(SCRATCH, { signal }).next());
  assert.equal(getEventListeners(signal, "abort").length, 1);
  stop.abort();
  await Promise.all(reads.map((read) => assert.rejects(read, { name: "AbortError" })));
});

// Runs the commands of `test_scenarios.py` with the Node.js package: one JSON object in, one out. Its argument holds
// the options for connecting.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { connect, FelixError } from "@felix/node";

const say = (fields) => console.log(JSON.stringify(fields, (_, it) => (typeof it === "bigint" ? `${it}` : it)));
const text = (bytes) => (bytes ? Buffer.from(bytes).toString() : null);

async function handle(job) {
  if (job.text() === "fail") throw new Error("card declined");
  const [name, millis] = job.text().split(":");
  say({ started: name, attempts: job.attempts });
  await sleep(Number(millis));
  say({ finished: name });
}

const client = await connect(JSON.parse(process.argv[2] ?? "{}")).catch((error) => {
  if (!(error instanceof FelixError || error instanceof RangeError)) throw error;
  say({ error: error instanceof RangeError ? "invalid_config" : error.code, message: error.message });
  process.exit();
});
let producer;
let subscription;
let watch;

const commands = {
  async producer({ name }) {
    producer = await client.producer(name);
  },
  publish({ name, values, key = "" }) {
    const options = { key, headers: { trace: "t1" } };
    const publish = (value) => (producer ? producer.publish(value, { key }) : client.publish(name, value, options));
    return Promise.all(values.split(" ").map(publish));
  },
  async publish_own({ name }) {
    const records = ["a", "b"].map((key) => ({ payload: "own", key, headers: { trace: key + key } }));
    const first = await producer.publishBatch(records);
    await client.publishBatch(name, records, { atOffset: first + 2n });
  },
  subscribe({ name, position }) {
    subscription = client.subscribe(name, { from: "earliest", position });
    return subscription.started();
  },
  async read({ count }) {
    const events = [];
    while (events.length < Number(count)) {
      const { value } = await subscription.next();
      events.push([value.text(), text(value.key), text(value.headers.trace)]);
    }
    return { events, position: subscription.position };
  },
  put: ({ name, key, value }) => client.cache(name).put(key, value),
  get: ({ name, key }) => client.cache(name).get(key).then(text),
  async put_if({ name, key, value, version }) {
    const outcome = await client.cache(name).putIf(key, value, { version: BigInt(version) });
    return [outcome.applied, outcome.version];
  },
  add: ({ name, key, delta }) => client.counter(name).add(key, BigInt(delta)),
  async add_timed({ name, key, ttl }) {
    const added = await client.counter(name).addTimed(key, 1, { ttlMs: ttl * 1000, once: `${key} ${ttl}` });
    return [added.value, added.expiresInMs / 1000];
  },
  async counters({ name, key }) {
    const keys = [];
    for await (const row of client.counter(name).list(key)) keys.push(row.key);
    return keys;
  },
  delete_counter: ({ name, key }) => client.counter(name).delete(key),
  watch({ name, key }) {
    watch = client.cache(name).watch({ prefix: key });
    return watch.started();
  },
  change: () => watch.next().then(({ value }) => [value.key, text(value.bytes)]),
  commit: ({ name, key, value }) => client.commit(name, key, value, { state: { last: value } }),
  state: ({ name, key }) => client.stateOf(name, "last", { entity: key }).then((it) => [text(it.bytes), it.version]),
  async schedule({ name, key, value }) {
    return (await client.schedule(name).add(new Date(Date.now() + 200), value, { id: key })).id;
  },
  async recur({ name, key, value, cron, zone }) {
    return (await client.schedule(name).addRecurring(key, cron, value, { timeZone: zone })).dueMs;
  },
  cancel: ({ name, key }) => client.schedule(name).cancel(key),
  async work({ name, key, concurrency, visibility }) {
    const options = { name: key, concurrency: Number(concurrency), visibilityMs: Number(visibility) };
    await client.group(name, "workers").worker(handle, options).run();
    return "stopped";
  },
};

for await (const line of createInterface({ input: process.stdin })) {
  const command = JSON.parse(line);
  try {
    say({ ok: (await commands[command.op](command)) ?? null });
  } catch (error) {
    if (!(error instanceof FelixError)) throw error;
    say({ error: error.code });
  }
}
await client.close();

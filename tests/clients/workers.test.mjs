// Checks the workers of the Node.js package. `test_worker_programs.py` runs it, and makes its streams.
import assert from "node:assert/strict";
import { AsyncLocalStorage } from "node:async_hooks";
import { once } from "node:events";
import { createRequire } from "node:module";
import { after, test } from "node:test";
import { setTimeout } from "node:timers/promises";
import { connect, RejectJob, RetryJob } from "@felix/node";

const client = await connect();
after(() => client.close());
const streams = JSON.parse(process.env.STREAMS);

/** A group with these jobs, and options that collect what its worker reports. */
async function queueOf(payloads) {
  const stream = streams.pop();
  const group = client.group(stream, "g");
  await group.setRetryPolicy({ attempts: 2, backoffMs: 10 });
  await client.publishBatch(stream, payloads);
  const [failures, logged] = [[], []];
  const options = { onFailure: (it) => failures.push(it), logger: { warn: (line) => logged.push(line) } };
  const reasons = async () => (await group.deadLetters()).map((letter) => letter.reason);
  return { stream, group, failures, logged, options, reasons };
}

/** Blocks the event loop, as a computation would. */
function block(ms) {
  Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);
}

test("a handler can reject its job, choose a delay, or settle the job itself", async () => {
  const { group, failures, options, reasons } = await queueOf(["reject", "retry", "setAside", "ack", "extend"]);
  const actions = {
    reject: () => Promise.reject(new RejectJob("no such address")),
    retry: (job) => job.attempts > 1 || Promise.reject(new RetryJob("busy", { afterMs: 250 })),
    setAside: (job) => group.setAside(job, "unreadable"),
    ack: (job) => group.ack(job),
    extend: (job) => group.extend(job, 60_000),
  };
  await group.worker((job) => actions[job.text()](job), options).runUntilEmpty();
  const seen = failures.map(({ job, fate, retryInMs }) => `${job.text()} ${fate} ${retryInMs}`);
  assert.deepEqual(seen.sort(), ["reject dead null", "retry retry 250"]);
  assert.deepEqual(await reasons(), ["no such address", "unreadable"]);
});

test("a failure is logged with its group, and the dead letter keeps the stack and the cause", async () => {
  const { stream, group, failures, logged, options, reasons } = await queueOf(["x"]);
  const dial = () => new RangeError("refused");
  function send() {
    throw new Error("long ".repeat(300), { cause: dial() });
  }
  await group.worker(send, options).runUntilEmpty();
  assert.deepEqual(failures.map((it) => [it.stream, it.group, it.fate]), [[stream, "g", "retry"], [stream, "g", "dead"]]);
  assert.equal(failures[0].error.cause.message, "refused");
  assert.equal(logged.filter((line) => [stream, "`g`", "at send", "refused"].every((it) => line.includes(it))).length, 2);
  const expected = /^Error: long .*\n {2}at send \(workers.test.mjs:.*(\n {2}at .*)*\nCaused by: RangeError: refused\n {2}at dial /;
  assert.match((await reasons())[0], expected);
});

test("the time limit aborts the signal and fails the attempt, and a late answer is refused", async () => {
  const { group, failures, options } = await queueOf(["hang"]);
  const late = [];
  const handle = async (job, { signal }) => {
    await once(signal, "abort");
    late.push(signal.reason.name, await group.ack(job).catch((error) => error.code));
  };
  await group.worker(handle, { ...options, timeoutMs: 200 }).runUntilEmpty();
  assert.deepEqual(late.slice(0, 2), ["TimeoutError", "stale_claim"]);
  assert.deepEqual(failures.map(({ error, fate }) => `${error.name} ${fate}`), ["TimeoutError retry", "TimeoutError dead"]);
});

test("jobs that compute do not use up each other's time, and nor does other work", async () => {
  const { group, failures, options } = await queueOf(["waits", ...Array(7).fill("computes")]);
  const handle = async (job) => {
    if (job.text() === "computes") return block(250);
    setImmediate(block, 1200);
    for (let step = 0; step < 3; step++) await setTimeout(10);
  };
  await group.worker(handle, { ...options, concurrency: 8, timeoutMs: 1000 }).runUntilEmpty();
  assert.deepEqual(failures, []);
});

test("hooks surround each attempt, and no hook or logger that throws fails a job or stops the worker", async () => {
  const { group, reasons } = await queueOf(["bad", "good"]);
  const log = [];
  const note = (step) => async (job) => {
    await setTimeout(step === "handler" || job.text() === "bad" ? 0 : 700);
    log.push(`${step} ${job.text()}`);
    if (step !== "handler" || job.text() === "bad") throw new RejectJob(`broken ${step}`);
  };
  const logger = { warn: (line) => (line.includes("beforeAttempt") ? Promise.reject(new Error("down")) : assert.fail()) };
  const options = { beforeAttempt: note("before"), afterAttempt: note("after"), logger, timeoutMs: 500 };
  await group.worker(note("handler"), options).runUntilEmpty();
  assert.deepEqual(log, ["before bad", "handler bad", "after bad", "before good", "handler good", "after good"]);
  assert.deepEqual(await reasons(), ["broken handler"]);
});

test("each attempt starts with the context of the worker's caller", async () => {
  const [{ group }, storage, seen] = [await queueOf(["ann", "bob", "eve"]), new AsyncLocalStorage(), []];
  const handle = (job) => {
    seen.push(storage.getStore());
    storage.enterWith(job.text());
  };
  await storage.run("caller", () => group.worker(handle, { concurrency: 2 }).runUntilEmpty());
  assert.deepEqual(seen, ["caller", "caller", "caller"]);
});

test("a handler hears of the stop at once, and can give its job back uncounted", async () => {
  const { group, failures, options } = await queueOf(["x"]);
  const handle = async (_txn, _job, { stopping }) => {
    worker.stop();
    await once(stopping, "abort");
    throw new RetryJob("stopping", { afterMs: 0 });
  };
  const worker = group.transactionalWorker(handle, options);
  await worker.run();
  const [job] = await group.poll(0, { waitMs: 120_000 });
  assert.deepEqual([failures.map((it) => it.fate), job.attempts], [["released"], 1]);
});

test("a cancelled handler cleans up before its job is given back", async () => {
  const [{ group }, claims] = [await queueOf(["x"]), []];
  const handle = async (_job, { signal }) => {
    worker.stop();
    await once(signal, "abort");
    await setTimeout(300);
    claims.push((await group.describe())[0].inFlight);
  };
  const worker = group.worker(handle, { graceMs: 0 });
  await worker.run();
  assert.deepEqual(claims, [1]);
});

test("a test can run a delayed job at once, and ask for its handler's error", async () => {
  const { stream, group, options } = await queueOf(["now"]);
  await client.schedule(stream).add(new Date(Date.now() + 3_600_000), "delayed");
  const handle = (job) => {
    if (job.text() === "delayed") throw job.attempts === 1 ? new RetryJob("busy") : new RangeError("crashed");
  };
  await assert.rejects(group.worker(handle, options).runUntilEmpty({ skipDelays: true, raiseErrors: true }), RangeError);
});

test("groups are served in order or by weight, and bad arguments are refused by name", async () => {
  const { stream, group } = await queueOf(Array(6).fill("x"));
  const orderWith = async (names, options) => {
    let order = "";
    const handlers = new Map(names.map((name) => [client.group(stream, name), () => (order += name)]));
    await client.worker(handlers, options).runUntilEmpty();
    return order;
  };
  assert.equal(await orderWith(["a", "b"]), "aaaaaabbbbbb");
  assert.equal((await orderWith(["c", "d"], { weights: [1, 3] })).slice(0, 8).replaceAll("c", ""), "dddddd");
  for (const [name, value] of [["weights", [0]], ["timeoutMs", 0], ["onFailure", 7], ["beforeAttempt", 7], ["afterAttempt", 7], ["newTrace", 7], ["logger", {}], ["signal", {}], ["timeLimit", 5]]) {
    const run = async () => client.worker([[group, () => {}]], { [name]: value }).runUntilEmpty();
    await assert.rejects(run, new RegExp(name.replace("Ms", "")));
  }
  for (const handlers of [{}, [group], [[stream, () => {}]]]) assert.throws(() => client.worker(handlers), /handlers/);
  for (const options of [60, { after: 60 }, { afterMs: -1 }]) assert.throws(() => new RetryJob("x", options), /afterMs/);
});

test("many workers that share a signal draw no warning and leave no listener", async () => {
  const [{ group }, stop, warnings] = [await queueOf(["x"]), new AbortController(), []];
  const before = process.listenerCount("SIGTERM");
  process.on("warning", (warning) => warnings.push(warning));
  const start = () => group.worker(() => stop.abort(), { signal: stop.signal }).run();
  await Promise.all(Array.from({ length: 11 }, start));
  assert.deepEqual([warnings, process.listenerCount("SIGTERM")], [[], before]);
});

test("every kind of publish continues its trace in the handler", async (t) => {
  // Unlike `import`, `require` looks in NODE_PATH.
  const require = createRequire(import.meta.url);
  const { SpanKind, SpanStatusCode, trace } = require("@opentelemetry/api");
  const { InMemorySpanExporter, NodeTracerProvider, SimpleSpanProcessor } = require("@opentelemetry/sdk-trace-node");
  const exporter = new InMemorySpanExporter();
  const provider = new NodeTracerProvider({ spanProcessors: [new SimpleSpanProcessor(exporter)] });
  provider.register();
  const { stream, group, options } = await queueOf(["untraced"]);
  const [own, seen] = ["ab".repeat(16), new Map()];
  const handle = async (job) => {
    await Promise.resolve();
    seen.set(job.text(), trace.getActiveSpan().spanContext().traceId);
    if (job.text() === "plain") throw new RejectJob("no");
  };
  const request = await trace.getTracer("test").startActiveSpan("request", async (span) => {
    await client.publish(stream, "own", { headers: { traceparent: `00-${own}-${"1".repeat(16)}-01` } });
    await client.publish(stream, "plain", { headers: { empty: null } });
    await client.publishBatch(stream, ["batch"]);
    await (await client.producer(stream)).publish("producer");
    await client.transact((txn) => txn.publish(stream, "transaction"));
    await client.schedule(stream).add(new Date(), "scheduled");
    await client.schedule(stream).addMany([{ at: new Date(), payload: "many" }]);
    while (seen.size < 8) await group.worker(handle, options).runUntilEmpty();
    return span.spanContext();
  });
  const continued = [...seen.keys()].filter((name) => seen.get(name) === request.traceId);
  assert.deepEqual(continued.sort(), ["batch", "many", "plain", "producer", "scheduled", "transaction"]);
  assert.equal(seen.get("own"), own);
  await provider.forceFlush();
  const failed = exporter.getFinishedSpans().find((span) => span.status.code === SpanStatusCode.ERROR);
  assert.deepEqual([failed.name, failed.kind], [`process ${stream}`, SpanKind.CONSUMER]);
  assert.deepEqual([failed.parentSpanContext.spanId, failed.links[0].context.spanId], [request.spanId, request.spanId]);
  assert.deepEqual([failed.attributes["error.type"], failed.attributes["messaging.consumer.group.name"]], ["RejectJob", "g"]);

  await t.test("newTrace gives each job of a chain its own trace, with a link", async () => {
    const { stream, group } = await queueOf(["first"]);
    await group.worker((job) => job.text() === "first" && client.publish(stream, "second"), { newTrace: true }).runUntilEmpty();
    await provider.forceFlush();
    const [first, second] = exporter.getFinishedSpans().filter((span) => span.name === `process ${stream}`);
    assert.deepEqual([second.parentSpanContext, second.links[0].context.spanId], [undefined, first.spanContext().spanId]);
    assert.notEqual(second.spanContext().traceId, first.spanContext().traceId);
  });

  await t.test("a broken span processor fails no job", async (t) => {
    const { group, failures, options } = await queueOf(["x"]);
    t.mock.method(SimpleSpanProcessor.prototype, "onStart", () => assert.fail());
    await group.worker(() => {}, options).runUntilEmpty();
    assert.deepEqual(failures, []);
  });
});

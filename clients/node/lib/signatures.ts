/** Says what each public method takes. Importing this module makes the methods check it. */

import type { CacheSettings, StreamSettings } from "./catalogue.js";
import { type Check, checkMethods, kind, optional, optionsOf } from "./checks.js";
import { type BatchOptions, type CommitOptions, FelixClient, Producer, type PublishOptions } from "./client.js";
import { Group, type GroupSettings, type PollOptions, type RetryPolicy } from "./group.js";
import { JobHandle, QueueJob } from "./jobs.js";
import { type AddOptions, Cache, Counter, type PutOptions, type RecurringOptions, Schedule } from "./keyed.js";
import { DATE, DURATION, FLAG, FROM, FUNCTION, INTEGER, LIST, NUMBER, OBJECT, PAYLOAD, SIGNAL, TEXT, TIME } from "./kinds.js";
import type { LockOptions } from "./lock.js";
import type { PatternOptions } from "./pattern.js";
import { type JobListOptions, type JobOptions, type NewJob, Queue, type QueueOptions } from "./queue.js";
import { Reader, type SubscribeOptions, type WatchOptions } from "./readers.js";
import type { CallOptions, RecordOptions } from "./records.js";
import { type OnceOptions, Transaction, type TransactionOptions, type TransactOptions } from "./transaction.js";
import { type PriorityOptions, Worker, type WorkerOptions } from "./worker.js";

const CALL_FIELDS = { signal: SIGNAL };
const ENVELOPE_FIELDS = { key: PAYLOAD, headers: OBJECT };
const RECORD_FIELDS = { ...ENVELOPE_FIELDS, ...CALL_FIELDS };
const JOB_FIELDS = { id: TEXT, delayMs: DURATION, at: TIME, expiresMs: DURATION, ...ENVELOPE_FIELDS };
const READER_FIELDS = { onNotice: FUNCTION, ...CALL_FIELDS };
const TRANSACTION_FIELDS = { id: TEXT, timeoutMs: DURATION };
const CATALOGUE_FIELDS = { shards: INTEGER, replication: INTEGER, durable: FLAG, sync: TEXT, maxRecordBytes: INTEGER, ...CALL_FIELDS };
const WORKER_FIELDS = {
  concurrency: INTEGER,
  timeoutMs: DURATION,
  beforeAttempt: FUNCTION,
  afterAttempt: FUNCTION,
  onFailure: FUNCTION,
  newTrace: FLAG,
  logger: kind("an object with a method warn", (value) => typeof Object(value).warn === "function"),
  name: TEXT,
  visibilityMs: DURATION,
  graceMs: DURATION,
  ...CALL_FIELDS,
};

const CALL = optionsOf<CallOptions>(CALL_FIELDS);
const CALL_ON_SHARD = optionsOf({ shard: INTEGER, ...CALL_FIELDS });
const RECORD = optionsOf<RecordOptions>(RECORD_FIELDS);
const PUT = optionsOf<PutOptions>({ ttlMs: DURATION, ...CALL_FIELDS });
const ADD = optionsOf<AddOptions>({ once: PAYLOAD, ttlMs: DURATION, ...CALL_FIELDS });
const BOUNDED_ADD = optionsOf({ ttlMs: DURATION, min: INTEGER, max: INTEGER });
/** Converting it to JSON checks it. */
const ANY: Check = () => {};
const JOB = kind("a job that the group delivered", (value) => Object(value).offset !== undefined);
const CONDITION = kind('"absent" or { version }', (value) => value === "absent" || Object(value).version !== undefined);

/** Checks options, of which `field` must be given. */
function requiring(field: string, check: Check, others: Check): Check {
  return (value, name, call) => {
    others(value, name, call);
    check(Object(value)[field], field, call);
  };
}

const BATCH_RECORD = optionsOf({ payload: PAYLOAD, ...ENVELOPE_FIELDS });

const BATCH: Check = (value, name, call) => {
  LIST(value, name, call);
  for (const item of value as unknown[]) {
    if (typeof item === "object" && item !== null && "payload" in item) BATCH_RECORD(item, name, call);
    else PAYLOAD(item, `each of ${name}, unless it is { payload },`, call);
  }
};

const NEW_JOB = optionsOf<NewJob>({ data: ANY, ...JOB_FIELDS });
const WITH_DATA = kind("an object such as { data, id }", (value) => Object(value).data !== undefined);

const NEW_JOBS: Check = (value, name, call) => {
  LIST(value, name, call);
  for (const [index, item] of (value as unknown[]).entries()) {
    WITH_DATA(item, `${name}[${index}]`, call);
    NEW_JOB(item, name, `${call}: ${name}[${index}]`);
  }
};

checkMethods(FelixClient.prototype, "rejects", {
  publish: {
    stream: TEXT,
    payload: PAYLOAD,
    options: optionsOf<PublishOptions>({ ack: FLAG, shard: INTEGER, ...RECORD_FIELDS }),
  },
  publishBatch: {
    stream: TEXT,
    payloads: BATCH,
    options: optionsOf<BatchOptions>({ atOffset: INTEGER, shard: INTEGER, ...RECORD_FIELDS }),
  },
  publishTombstone: { stream: TEXT, key: PAYLOAD, options: CALL },
  producer: { stream: TEXT, options: CALL },
  lock: { name: TEXT, options: optionsOf<LockOptions>({ ttlMs: DURATION, waitMs: DURATION, cache: TEXT, ...CALL_FIELDS }) },
  createStream: {
    name: TEXT,
    settings: optionsOf<StreamSettings>({
      retentionMs: DURATION,
      retentionBytes: INTEGER,
      compact: FLAG,
      spreadKeyless: FLAG,
      ...CATALOGUE_FIELDS,
    }),
  },
  createCache: { name: TEXT, settings: optionsOf<CacheSettings>({ memoryBytes: INTEGER, ...CATALOGUE_FIELDS }) },
  listStreams: { options: CALL },
  listCaches: { options: CALL },
  deleteStream: { name: TEXT, options: CALL },
  deleteCache: { name: TEXT, options: CALL },
  shards: { stream: TEXT, options: CALL },
  offsetForTime: { stream: TEXT, at: TIME, options: CALL_ON_SHARD },
  commit: {
    stream: TEXT,
    entity: PAYLOAD,
    payload: PAYLOAD,
    options: optionsOf<CommitOptions>({ state: OBJECT, ifVersions: OBJECT, once: PAYLOAD, ...CALL_FIELDS }),
  },
  stateOf: {
    stream: TEXT,
    key: TEXT,
    options: requiring("entity", PAYLOAD, optionsOf({ entity: PAYLOAD, ...CALL_FIELDS })),
  },
  transact: {
    body: FUNCTION,
    options: optionsOf<TransactOptions & OnceOptions & CallOptions>({
      attempts: INTEGER,
      once: TEXT,
      onceCache: TEXT,
      onceKeepMs: DURATION,
      ...TRANSACTION_FIELDS,
      ...CALL_FIELDS,
    }),
  },
  transaction: { options: optionsOf<TransactionOptions>(TRANSACTION_FIELDS) },
});

checkMethods(FelixClient.prototype, "throws", {
  subscribe: {
    stream: TEXT,
    options: optionsOf<SubscribeOptions>({ from: FROM, position: TEXT, shard: INTEGER, ...READER_FIELDS }),
  },
  subscribePattern: { pattern: TEXT, options: optionsOf<PatternOptions>({ from: FROM, position: TEXT, ...READER_FIELDS }) },
  cache: { name: TEXT },
  counter: { cache: TEXT },
  group: { stream: TEXT, name: TEXT },
  queue: {
    name: TEXT,
    options: optionsOf<QueueOptions>({ create: FLAG, group: TEXT, keepMs: DURATION, results: FLAG }),
  },
  worker: { handlers: OBJECT, options: optionsOf<PriorityOptions>({ weights: LIST, ...WORKER_FIELDS }) },
  schedule: { stream: TEXT },
});

checkMethods(Producer.prototype, "rejects", {
  publish: { payload: PAYLOAD, options: RECORD },
  publishBatch: { payloads: BATCH, options: RECORD },
});

checkMethods(Reader.prototype, "rejects", { next: { options: CALL } });

checkMethods(Cache.prototype, "rejects", {
  get: { key: TEXT, options: CALL },
  getText: { key: TEXT, options: CALL },
  getVersioned: { key: TEXT, options: CALL },
  put: { key: TEXT, value: PAYLOAD, options: PUT },
  putIf: { key: TEXT, value: PAYLOAD, condition: CONDITION, options: PUT },
  tryPut: { key: TEXT, value: PAYLOAD, condition: CONDITION, options: PUT },
  delete: { key: TEXT, options: CALL },
  deleteIf: { key: TEXT, version: INTEGER, options: CALL },
  tryDelete: { key: TEXT, version: INTEGER, options: CALL },
});

checkMethods(Cache.prototype, "throws", {
  list: { prefix: optional(TEXT), options: CALL },
  watch: { options: optionsOf<WatchOptions>({ key: TEXT, prefix: TEXT, retained: FLAG, ...READER_FIELDS }) },
});

checkMethods(Counter.prototype, "rejects", {
  add: { key: TEXT, delta: optional(INTEGER), options: ADD },
  addTimed: { key: TEXT, delta: INTEGER, options: requiring("ttlMs", DURATION, ADD) },
  get: { key: TEXT, options: CALL },
  delete: { key: TEXT, options: CALL },
});

checkMethods(Counter.prototype, "throws", { list: { prefix: optional(TEXT), options: CALL } });

checkMethods(Schedule.prototype, "rejects", {
  add: { at: TIME, payload: PAYLOAD, options: optionsOf({ id: TEXT, ...RECORD_FIELDS }) },
  addMany: { records: kind("iterable", (value) => Symbol.iterator in Object(value)), options: CALL },
  addRecurring: {
    id: TEXT,
    cron: TEXT,
    payload: PAYLOAD,
    options: optionsOf<RecurringOptions>({ timeZone: TEXT, missed: TEXT, ...RECORD_FIELDS }),
  },
  cancel: { id: TEXT, options: CALL },
  waiting: { limit: optional(INTEGER), options: CALL },
});

checkMethods(Schedule.prototype, "throws", { list: { options: CALL } });

checkMethods(Group.prototype, "rejects", {
  poll: {
    shard: INTEGER,
    options: optionsOf<PollOptions>({ maxRecords: INTEGER, waitMs: DURATION, visibilityMs: DURATION, ...CALL_FIELDS }),
  },
  ack: { job: JOB, options: CALL },
  nack: { job: JOB, delayMs: optional(DURATION), options: CALL },
  extend: { job: JOB, visibilityMs: DURATION, options: CALL },
  setAside: { job: JOB, reason: TEXT, options: CALL },
  deadLetters: { limit: optional(INTEGER), options: CALL },
  redrive: { letter: optional(OBJECT), options: CALL },
  discard: { letter: optional(OBJECT), options: CALL },
  describe: { options: CALL },
  seek: { to: FROM, options: CALL_ON_SHARD },
  delete: { options: optionsOf({ force: FLAG, ...CALL_FIELDS }) },
  pause: { options: CALL },
  resume: { options: CALL },
  configure: {
    settings: optionsOf<GroupSettings>({ shared: FLAG, maxRunning: INTEGER, rate: optionsOf({ jobs: INTEGER, perMs: DURATION }) }),
    options: CALL,
  },
  setRetryPolicy: {
    policy: optionsOf<RetryPolicy>({
      attempts: INTEGER,
      backoffMs: DURATION,
      backoffMaxMs: DURATION,
      multiplier: NUMBER,
      jitterPercent: INTEGER,
    }),
    options: CALL,
  },
});

checkMethods(Group.prototype, "throws", {
  worker: { handler: FUNCTION, options: optionsOf<WorkerOptions>(WORKER_FIELDS) },
  transactionalWorker: {
    handler: FUNCTION,
    options: optionsOf<NonNullable<Parameters<Group["transactionalWorker"]>[1]>>(
      { attempts: INTEGER, jobTimeoutMs: DURATION, ...TRANSACTION_FIELDS, ...WORKER_FIELDS },
    ),
  },
});

checkMethods(Queue.prototype, "rejects", {
  add: {
    data: ANY,
    options: optionsOf<JobOptions>({ ...JOB_FIELDS, ...CALL_FIELDS }),
  },
  addMany: { jobs: NEW_JOBS, options: CALL },
  jobs: { state: TEXT, options: optionsOf<JobListOptions>({ limit: INTEGER, after: TEXT, ...CALL_FIELDS }) },
});

checkMethods(Queue.prototype, "throws", {
  job: { id: TEXT },
  worker: { handler: FUNCTION, options: optionsOf<WorkerOptions>(WORKER_FIELDS) },
  transactionalWorker: { handler: FUNCTION, options: optionsOf({ id: TEXT, ...WORKER_FIELDS }) },
});

checkMethods(QueueJob.prototype, "rejects", { progress: { progress: ANY, options: CALL } });

checkMethods(JobHandle.prototype, "rejects", {
  status: { options: CALL },
  result: { options: CALL },
  cancel: { options: CALL },
  retry: { options: CALL },
});

checkMethods(Worker.prototype, "rejects", { runUntilEmpty: { options: optionsOf({ skipDelays: FLAG, raiseErrors: FLAG }) } });

checkMethods(Transaction.prototype, "rejects", {
  get: { cache: TEXT, key: TEXT, options: CALL },
  getText: { cache: TEXT, key: TEXT, options: CALL },
  counter: { cache: TEXT, key: TEXT, options: CALL },
});

checkMethods(Transaction.prototype, "throws", {
  publish: {
    stream: TEXT,
    payload: PAYLOAD,
    options: optionsOf({ shard: INTEGER, ...ENVELOPE_FIELDS }),
  },
  schedule: { stream: TEXT, at: DATE, payload: PAYLOAD, options: optionsOf({ id: TEXT, ...ENVELOPE_FIELDS }) },
  addJob: { queue: kind("a Queue", (value) => value instanceof Queue), data: ANY, options: optionsOf(JOB_FIELDS) },
  cancel: { job: kind("a JobHandle", (value) => value instanceof JobHandle) },
  ack: { group: kind("a Group", (value) => value instanceof Group), job: JOB },
  put: { cache: TEXT, key: TEXT, value: PAYLOAD, options: optionsOf({ ttlMs: DURATION }) },
  add: { cache: TEXT, key: TEXT, delta: optional(INTEGER), options: BOUNDED_ADD },
});

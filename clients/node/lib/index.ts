/**
 * Streams, caches, counters and work queues of Felix. Begin with `connect`.
 *
 * @module @felix/node
 */

/// <reference lib="esnext.disposable" preserve="true" />

import "./signatures.js";

export type { CacheDescription, CacheSettings, QueueDescription, StreamDescription, StreamSettings, SyncMode } from "./catalogue.js";
export type { BatchOptions, ClientOptions, CommitOptions, PublishOptions, StateValue, TokenSource } from "./client.js";
export { connect, FelixClient, Producer } from "./client.js";
export type { Retry } from "./errors.js";
export {
  ClosedError,
  ConflictError,
  ConnectionError,
  FelixError,
  JobFailedError,
  LockBusyError,
  LockLostError,
  OutcomeUnknownError,
  OutOfBoundsError,
  RateLimitedError,
  RefusedError,
  TrimmedError,
  UnauthorizedError,
} from "./errors.js";
export type { FailedAttempt } from "./failures.js";
export { RejectJob, RetryJob } from "./failures.js";
export * from "./group.js";
export type { JobPage, JobState, JobStatus, ListedJob } from "./jobs.js";
export { JobHandle, QueueJob } from "./jobs.js";
export * from "./keyed.js";
export * from "./lock.js";
export * from "./pattern.js";
export type { Handlers, JobListOptions, JobOptions, NewJob, QueueHandler, QueueOptions } from "./queue.js";
export { Queue } from "./queue.js";
export type { CacheChange, Notice, ReaderOptions, SubscribeOptions, WatchOptions } from "./readers.js";
export { Reader, Subscription, Watch } from "./readers.js";
export type { BatchRecord, CallOptions, From, Integer, Payload, RecordOptions } from "./records.js";
export { Event, Job } from "./records.js";
export type { OnceOptions, TransactionAddOptions, TransactionOptions, TransactOptions } from "./transaction.js";
export { Transaction } from "./transaction.js";
export type { TransactionalHandler } from "./transactional.js";
export { transactional } from "./transactional.js";
export * from "./worker.js";

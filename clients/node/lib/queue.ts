/** Job queues. */

import { type Handle, seconds } from "./calls.js";
import { Group } from "./group.js";
import { jobArgs, JobHandle, type JobPage, type JobState, type NativePage, pageOf, type QueueJob } from "./jobs.js";
import type { CallOptions, RecordOptions } from "./records.js";
import type { TransactionOptions } from "./transaction.js";
import { type TransactionalHandler, transactional } from "./transactional.js";
import { type Handler, type HandlerContext, type Route, Worker, type WorkerOptions } from "./worker.js";

/** The options of `FelixClient.queue`. */
export interface QueueOptions {
  /** Whether to create the queue on first use, if it is missing. */
  readonly create?: boolean | undefined;
  /** The group that runs the jobs. By default it is the one that the queue was created with, or else `workers`. */
  readonly group?: string | undefined;
  /** How long a job is known after its end; a day by default. A queue that exists has its own setting. */
  readonly keepMs?: number | undefined;
  /** Whether workers store results. They do by default. */
  readonly results?: boolean | undefined;
}

/** The options of `Queue.add`. */
export interface JobOptions extends RecordOptions {
  /**
   * The job's id. If a job with this id is unfinished or done, you get its handle, whose `added` is false. A job that is
   * dead, cancelled or expired is replaced.
   */
  readonly id?: string | undefined;
  /** How long to wait before the job runs. By default it runs at once. */
  readonly delayMs?: number | undefined;
  /** When to run the job, instead of after a delay. */
  readonly at?: Date | undefined;
  /** If the job has not started this long after the add, it never runs. */
  readonly expiresMs?: number | undefined;
}

/** A job for `Queue.addMany`. */
export interface NewJob extends Omit<JobOptions, "signal"> {
  /** The job's content. */
  readonly data: unknown;
}

/** The options of `Queue.jobs`. */
export interface JobListOptions extends CallOptions {
  /** The most jobs to list; 100 by default. */
  readonly limit?: number | undefined;
  /** The `next` of the page before. */
  readonly after?: string | null | undefined;
}

type Added = [id: string, isNew: boolean | null];

/** The function that runs a queue's jobs. It works like a `Handler`, and its return value is the job's result. */
export type QueueHandler = (job: QueueJob, context: HandlerContext) => unknown;

/** A job queue, whose jobs have ids, a status, progress and results. Get one from `FelixClient.queue`. */
export class Queue {
  /** The queue's name. */
  readonly name: string;
  /** The consumer group that delivers the jobs. Use it to pause the queue, and for retries, limits and dead letters. */
  readonly group: Group;
  /** @internal */
  readonly where: Route["where"];
  readonly #connection: Handle;

  /** @internal */
  constructor(connection: Handle, name: string, { create, group, keepMs, results }: QueueOptions) {
    this.name = name;
    this.where = { stream: name, group, create, keep: seconds(keepMs), results, is_queue: true };
    this.group = new Group(connection, this.where);
    this.#connection = connection;
  }

  /**
   * Adds a job, and resolves with a handle for its status and result.
   *
   * `data` is stored as JSON, unless it is bytes. Jobs with the same `key` run one after another, in the order of the
   * calls, also if those are not awaited.
   */
  async add(data: unknown, options: JobOptions = {}): Promise<JobHandle> {
    const args = { ...this.where, ...jobArgs(data, options) };
    return this.#added(await this.#connection.call<Added>("queue.add", args, options.signal));
  }

  /**
   * Adds jobs in their order, with one request for each shard.
   *
   * If an item is invalid, nothing is added. After any other error, some of the jobs may have been added.
   */
  async addMany(jobs: readonly NewJob[], options?: CallOptions): Promise<JobHandle[]> {
    const args = { ...this.where, jobs: jobs.map((job, index) => jobArgs(job.data, job, `jobs[${index}].data`)) };
    const rows = await this.#connection.call<Added[]>("queue.add_many", args, options?.signal);
    return rows.map((row) => this.#added(row));
  }

  /** Returns a handle for the job with this id. It does not check that the job exists. */
  job(id: string): JobHandle {
    return this.#added([id, null]);
  }

  /** Lists some of the jobs that are in a state, with their results. */
  async jobs(state: Exclude<JobState, "unknown">, { limit, after, signal }: JobListOptions = {}): Promise<JobPage> {
    return pageOf(await this.#connection.call<NativePage>("queue.jobs", { ...this.where, state, limit, after }, signal));
  }

  /** Returns a worker that calls `handler` for each job. Call its `run` to start it. */
  worker(handler: QueueHandler, options: WorkerOptions = {}): Worker {
    return new Worker(this.#connection, routesOf(this.#connection, [[this, handler]]), options);
  }

  /**
   * Like `worker`, but the handler also gets a transaction, which commits its writes and its result together.
   *
   * `id` is the transactional id. For the transaction's other options, pass `transactional(handler, options)` to `worker`.
   */
  transactionalWorker(handler: TransactionalHandler, options: WorkerOptions & Pick<TransactionOptions, "id"> = {}): Worker {
    const { id, ...others } = options;
    return this.worker(transactional(handler, { id }), others);
  }

  #added([id, isNew]: Added): JobHandle {
    return new JobHandle(this.#connection, this.where, id, isNew);
  }
}

/** Pairs of a queue or group and the function that runs its jobs, for `FelixClient.worker`. */
export type Handlers = Iterable<readonly [Queue, QueueHandler] | readonly [Group, Handler]>;

/** @internal */
export function routesOf(connection: Handle, handlers: Handlers): Route[] {
  const misshapen = new TypeError("handlers must be a Map or a list of pairs, such as [[queue, handler]]");
  if (typeof handlers?.[Symbol.iterator] !== "function") throw misshapen;
  return Array.from(handlers, (pair) => {
    if (!Array.isArray(pair) || !(pair[0] instanceof Group || pair[0] instanceof Queue)) throw misshapen;
    const [source, handler] = pair;
    if (!(source instanceof Queue ? source.group : source).belongsTo(connection)) {
      throw new RangeError("handlers has a queue or group of another client; take each from the worker's own client");
    }
    return { where: source.where, handler: handler as Handler };
  });
}

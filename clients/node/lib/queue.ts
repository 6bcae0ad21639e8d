/** Job queues. */

import { type Handle, seconds } from "./calls.js";
import type { Args } from "./codec.js";
import { Group } from "./group.js";
import { encoded, JobHandle, type QueueJob } from "./jobs.js";
import type { RecordOptions } from "./records.js";
import { traced } from "./tracing.js";
import { type Handler, type HandlerContext, type Route, Worker, type WorkerOptions } from "./worker.js";

/** The options of `FelixClient.queue`. Give a queue the same options in all programs that use it. */
export interface QueueOptions {
  /** Whether to create the stream and its cache on first use, if they are missing. */
  readonly create?: boolean | undefined;
  /** The group that runs the jobs; `workers` by default. */
  readonly group?: string | undefined;
  /** How long results, progress and ids are kept; a day by default. */
  readonly keepMs?: number | undefined;
  /** Whether workers store results, which costs one write for each job. They do by default. */
  readonly results?: boolean | undefined;
}

/** The options of `Queue.add`. */
export interface JobOptions extends RecordOptions {
  /** The job's id. If a job with this id exists, nothing is added, and you get the handle of that job. */
  readonly id?: string | undefined;
  /** How long to wait before the job runs. By default it runs at once. */
  readonly delayMs?: number | undefined;
  /** When to run the job, instead of after a delay. */
  readonly at?: Date | undefined;
}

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
    this.where = { stream: name, group: group ?? "workers", create, keep: seconds(keepMs), results, is_queue: true };
    this.group = new Group(connection, name, this.where.group, this.where);
    this.#connection = connection;
  }

  /**
   * Adds a job, and resolves with a handle for its status and result.
   *
   * `data` is stored as JSON, unless it is bytes. Jobs with the same `key` run one after another.
   */
  async add(data: unknown, options: JobOptions = {}): Promise<JobHandle> {
    return this.job(await this.#connection.call<string>("queue.add", this.jobArgs(data, options), options.signal));
  }

  /** @internal */
  jobArgs(data: unknown, { id, key, headers, delayMs, at }: JobOptions): Args {
    const payload = ArrayBuffer.isView(data) || data instanceof ArrayBuffer ? data : encoded(data, "data");
    return { ...this.where, payload, id, key, headers: traced(headers), delay: seconds(delayMs), at: seconds(at) };
  }

  /** Returns a handle for the job with this id. It does not check that the job exists. */
  job(id: string): JobHandle {
    return new JobHandle(this.#connection, this.where, id);
  }

  /** Returns a worker that calls `handler` for each job. Call its `run` to start it. */
  worker(handler: QueueHandler, options: WorkerOptions = {}): Worker {
    return new Worker(this.#connection, routesOf(this.#connection, [[this, handler]]), options);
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

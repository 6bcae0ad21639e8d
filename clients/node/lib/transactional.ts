/** Runs a worker's handler in a transaction that also finishes its job. */

import { resultOf } from "./attempts.js";
import { requireFunction } from "./callbacks.js";
import { type Handle, seconds } from "./calls.js";
import { optionsOf } from "./checks.js";
import type { QueueJob } from "./jobs.js";
import { DURATION, INTEGER, TEXT } from "./kinds.js";
import type { Job } from "./records.js";
import { type Transaction, type TransactOptions, transact } from "./transaction.js";
import type { Handler, HandlerContext, Route } from "./worker.js";

/** A handler that also gets a transaction. Its writes, the end of its job and its result commit together. */
export type TransactionalHandler<J extends Job = QueueJob> = (txn: Transaction, job: J, context: HandlerContext) => unknown;

const OPTIONS = optionsOf<TransactOptions>({ id: TEXT, timeoutMs: DURATION, attempts: INTEGER });

const wrapped = new WeakMap<object, readonly [TransactionalHandler<Job>, TransactOptions]>();

/**
 * Makes a worker call `handler` with a transaction that also finishes the job and stores its result.
 *
 * Pass the returned function to any `worker`. The options apply to the transaction, as in `FelixClient.transact`.
 */
export function transactional<J extends Job = QueueJob>(
  handler: TransactionalHandler<J>,
  options?: TransactOptions,
): (job: J, context: HandlerContext) => unknown {
  requireFunction(handler, "handler");
  OPTIONS(options, "options", "transactional");
  const marker = (): never => {
    throw new TypeError("only a worker can call a transactional handler; pass it to the worker without wrapping it");
  };
  wrapped.set(marker, [handler as TransactionalHandler<Job>, options || {}]);
  return marker;
}

/** @internal Returns a route whose handler opens the transaction. An ordinary route stays as it is. */
export function withTransaction(connection: Handle, route: Route): Route {
  const found = wrapped.get(route.handler);
  if (!found) return route;
  const [[body, options], { where }] = [found, route];
  const handler: Handler = (job, context) =>
    transact(connection, options, async (txn) => {
      txn.write("ack", { ...where, ...job.claim });
      const result = resultOf(where, await body(txn, job, context));
      if (where.is_queue) txn.write("finish_job", { ...where, ...job.claim, ...result });
    });
  return { where: { ...where, transactions: { id: options.id, timeout: seconds(options.timeoutMs) } }, handler };
}

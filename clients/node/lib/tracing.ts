/** Carries OpenTelemetry's trace context from a publish to the handler of its job, if it is installed. */

import { inspect } from "node:util";

import { type Job, pairs } from "./records.js";

type Context = object;
type Carrier = Record<string, string>;

interface Span {
  recordException(error: Error | string): void;
  setAttribute(name: string, value: string): void;
  setStatus(status: { code: number }): void;
  end(): void;
}

/** The part of `@opentelemetry/api` that is used here. */
interface Api {
  readonly ROOT_CONTEXT: Context;
  readonly SpanKind: { readonly CONSUMER: number };
  readonly SpanStatusCode: { readonly ERROR: number };
  readonly context: { active(): Context; with<T>(context: Context, work: () => T): T };
  readonly propagation: {
    inject(context: Context, carrier: Carrier): void;
    extract(context: Context, carrier: Carrier): Context;
  };
  readonly trace: {
    getTracer(name: string): { startSpan(name: string, options: object, parent: Context): Span };
    getSpanContext(context: Context): object | undefined;
    setSpan(context: Context, span: Span): Context;
  };
}

function load(): Api | undefined {
  try {
    return require("@opentelemetry/api");
  } catch (error) {
    if ((error as NodeJS.ErrnoException).code === "MODULE_NOT_FOUND") return undefined;
    throw error;
  }
}

const api = load();

/** @internal Like `pairs`, and adds the current trace context unless the headers already have one. */
export function traced(headers: object | undefined): unknown {
  const own = pairs(headers);
  if (!api) return own;
  const given = own ?? [];
  // Bad headers are passed on, to be rejected.
  if (!Array.isArray(given)) return own;
  const has = (name: string): boolean => given.some((pair) => pair?.[0] === name);
  const carrier: Carrier = {};
  if (!has("traceparent")) api.propagation.inject(api.context.active(), carrier);
  const added = Object.entries(carrier).filter(([name]) => !has(name));
  return added.length > 0 ? [...added, ...given] : own;
}

/** @internal One attempt at a job. */
export interface Traceable {
  readonly route: { readonly where: { readonly stream: string } };
  readonly group: string;
  readonly job: Job;
  readonly isCancelled: boolean;
  readonly thrown: { readonly error: unknown } | undefined;
}

interface SpanOptions {
  readonly newTrace: boolean | undefined;
  /** Gets the errors of OpenTelemetry and its exporters, which must not fail the job. */
  onError(error: unknown): void;
}

/** @internal Runs `work`, which never fails, in the span of an attempt. */
export async function processing(attempt: Traceable, { newTrace, onError }: SpanOptions, work: () => Promise<void>): Promise<void> {
  if (!api) return work();
  let working: Promise<void> | undefined;
  try {
    const [span, context] = startSpan(api, attempt, newTrace);
    working = api.context.with(context, work);
    await working;
    endSpan(api, attempt, span);
  } catch (error) {
    onError(error);
  }
  return working ?? work();
}

function startSpan(api: Api, { job, route, group }: Traceable, root: boolean | undefined): [Span, Context] {
  const headers = Object.entries(job.headers).map(([name, value]) => [name, Buffer.from(value ?? []).toString()]);
  // Start from an empty context, so that a job does not join the trace in which its worker was started.
  const parent = api.propagation.extract(api.ROOT_CONTEXT, Object.fromEntries(headers));
  const publisher = api.trace.getSpanContext(parent);
  const attributes = {
    "messaging.system": "felix",
    "messaging.operation.name": "process",
    "messaging.operation.type": "process",
    "messaging.destination.name": route.where.stream,
    "messaging.destination.partition.id": String(job.shard),
    "messaging.consumer.group.name": group,
    "messaging.felix.offset": Number(job.offset),
    "messaging.felix.attempt": job.attempts,
  };
  const options = { kind: api.SpanKind.CONSUMER, root, attributes, links: publisher ? [{ context: publisher }] : [] };
  const span = api.trace.getTracer("felix").startSpan(`process ${route.where.stream}`, options, parent);
  return [span, api.trace.setSpan(parent, span)];
}

function endSpan(api: Api, { thrown, isCancelled }: Traceable, span: Span): void {
  if (thrown) span.recordException(thrown.error instanceof Error ? thrown.error : inspect(thrown.error));
  if (thrown || isCancelled) {
    const name = thrown?.error instanceof Error ? thrown.error.name : "_OTHER";
    span.setAttribute("error.type", isCancelled ? "cancelled" : name);
    span.setStatus({ code: api.SpanStatusCode.ERROR });
  }
  span.end();
}

/** Calls to `/console/api` with the caller's own session or token. */

import { state } from "./state.js";
import type { AccessKey, Refusal } from "./types.js";

const BASE = "/console/api";
/** A token that somebody pasted lives in this page's memory and nowhere else. */
let token: string | null = null;

export function useToken(next: string | null): void {
  token = next;
}

/** Storage is separate for each port, so other servers on this machine cannot read the key of `felixctl console`. */
const KEY = "felix.console.key";

/** Trades the secret in the link of `felixctl console` for a key, which this browser's other tabs share. */
export async function openLink(): Promise<void> {
  const secret = /^#link=([\w-]+)$/.exec(location.hash)?.[1];
  if (secret === undefined) return;
  history.replaceState(null, "", location.pathname);
  const response = await fetch(`${BASE}/link`, { method: "POST", headers: { authorization: `Bearer ${secret}`, "x-felix-console": "1" } });
  if (response.ok) localStorage.setItem(KEY, ((await response.json()) as AccessKey).key);
  // This browser may have opened the link before.
  else if (response.status === 401 && localStorage.getItem(KEY) === null) throw await refusal(response);
}

export class Refused extends Error {
  constructor(
    readonly status: number,
    readonly body: Refusal,
  ) {
    super(body.message);
    this.name = "Refused";
  }

  get code(): string {
    return this.body.code;
  }
}

/** The error for a request that got no answer. */
export function offline(): Refused {
  return new Refused(0, { code: "offline", message: "The gateway cannot be reached.", retry: "later", request_id: "–" });
}

/** Whether an error means that the user has to sign in. */
export function isSignedOut(error: unknown): error is Refused {
  return error instanceof Refused && (error.code === "signed_out" || error.code === "unauthenticated");
}

/** What somebody can do about a code. A code that is not here speaks for itself. */
const ADVICE: Readonly<Record<string, string>> = {
  signed_out: "Sign in again; this page keeps your place.",
  unauthenticated: "Sign in again; this page keeps your place.",
  link_needed: "Run felixctl console again, and open the link that it prints.",
  context_refused: "The console has no valid token. Run felixctl whoami to see why.",
  forbidden: "The Access page lists your permissions. Ask an administrator for the missing one.",
  not_found: "It may have been removed, or never existed in this namespace. Check the namespace at the top left.",
  read_only: "The gateway runs with console_writes off. Use felixctl, or ask an operator.",
  version_mismatch: "Someone else changed the entry. Load it again, then repeat your change.",
  offset_too_old: "Retention removed it. Start at the oldest offset instead.",
  offset_in_future: "No record has this offset yet. Start with the newest records, or open the Live tab.",
  too_many_requests: "Close other tabs of this console, or wait a moment.",
  unreachable: "No broker answered. Try again in a moment.",
  unavailable: "The server cannot answer at the moment. Try again in a moment.",
  timeout: "The server did not answer in time. Check whether your change was made before you repeat it.",
  outcome_unknown: "The change may have been made. Check before you repeat it.",
  offline: "Check your connection and that the gateway is running.",
  editing_off: "Switch editing on at the top.",
  invalid: "Correct the value and try again.",
  quota_exceeded: "A quota of the tenant, namespace or principal is used up.",
};

export function advice(body: Refusal): string {
  const known = ADVICE[body.code];
  if (known !== undefined) return known;
  if (body.retry === "look_first") return "The change may have been made. Check before you repeat it.";
  if (body.retry === "later") return "Trying again may help.";
  return "Trying again will not help.";
}

export type Query = Record<string, string | number | boolean | null | undefined>;

function address(path: readonly (string | number)[], query: Query): string {
  const parts = path.map((part) => encodeURIComponent(String(part))).join("/");
  const search = new URLSearchParams();
  for (const [name, value] of Object.entries(query)) {
    if (value !== null && value !== undefined && value !== "") search.set(name, String(value));
  }
  const text = search.toString();
  return `${BASE}/${parts}${text === "" ? "" : `?${text}`}`;
}

function headers(extra: Record<string, string>): Headers {
  const all = new Headers({ accept: "application/json", ...extra });
  const bearer = token ?? localStorage.getItem(KEY);
  if (bearer !== null) all.set("authorization", `Bearer ${bearer}`);
  return all;
}

async function refusal(response: Response): Promise<Refused> {
  const request_id = response.headers.get("x-request-id") ?? "–";
  try {
    const body = (await response.json()) as Partial<Refusal>;
    // Only a gateway says this, so the key is left from a console that had this port before.
    if (body.code === "signed_out") localStorage.removeItem(KEY);
    if (typeof body.code === "string" && typeof body.message === "string") {
      return new Refused(response.status, { retry: "never", request_id, ...body } as Refusal);
    }
  } catch {
    // An answer that is no JSON came from something between us and the gateway.
  }
  const message = `a proxy in front of the gateway answered with status ${response.status}`;
  return new Refused(response.status, { code: "unavailable", message, retry: "later", request_id });
}

async function send(method: string, url: string, body: unknown, signal: AbortSignal | undefined): Promise<Response> {
  // Every write passes here, so a view that forgets to lock a control still cannot change anything.
  if (method !== "GET" && !state.mayWrite) {
    throw new Refused(0, { code: "editing_off", message: "The console is read-only. Nothing was changed.", retry: "never", request_id: "–" });
  }
  const extra: Record<string, string> = method === "GET" ? {} : { "x-felix-console": "1" };
  if (body !== undefined) extra["content-type"] = "application/json";
  const init: RequestInit = { method, headers: headers(extra), credentials: "same-origin", cache: "no-store", redirect: "error" };
  if (body !== undefined) init.body = JSON.stringify(body);
  if (signal !== undefined) init.signal = signal;
  let response: Response;
  try {
    response = await fetch(url, init);
  } catch (error) {
    if (signal?.aborted === true) throw error;
    throw method === "GET" ? offline() : unanswered();
  }
  if (!response.ok) throw await refusal(response);
  return response;
}

/** The error for a change that got no answer. */
function unanswered(): Refused {
  return new Refused(0, { code: "outcome_unknown", message: "The gateway did not answer.", retry: "look_first", request_id: "–" });
}

export async function get<T>(path: readonly (string | number)[], query: Query = {}, signal?: AbortSignal): Promise<T> {
  return (await (await send("GET", address(path, query), undefined, signal)).json()) as T;
}

export async function post<T>(path: readonly (string | number)[], body: unknown, signal?: AbortSignal): Promise<T> {
  return (await (await send("POST", address(path, {}), body, signal)).json()) as T;
}

/** Prepares a write that takes effect once, however often the returned function is called. */
export function postOnce<T>(path: readonly (string | number)[], body: object): () => Promise<T> {
  const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
  let firstAt: number | null = null;
  return () => {
    const age_ms = firstAt === null ? null : Math.max(0, Date.now() - firstAt);
    firstAt ??= Date.now();
    return post<T>(path, { ...body, once: { id, age_ms } });
  };
}

export async function put<T>(path: readonly (string | number)[], body: unknown): Promise<T> {
  return (await (await send("PUT", address(path, {}), body, undefined)).json()) as T;
}

export async function patch(path: readonly (string | number)[], body: unknown): Promise<void> {
  await send("PATCH", address(path, {}), body, undefined);
}

export async function remove<T>(path: readonly (string | number)[], query: Query): Promise<T> {
  return (await (await send("DELETE", address(path, query), undefined, undefined)).json()) as T;
}

/** An event of a server-sent stream. */
export interface Told {
  event: string;
  id: string;
  data: string;
}

/** Longest line that is kept while its end has not come. */
const LINE_MAX = 16 * 1024 * 1024;
const AGAIN_MS = [500, 1000, 2000, 4000, 8000] as const;

/**
 * Follows a stream of events until `signal` aborts, and takes it up again where it was cut off. `fetch` instead of
 * `EventSource`, because a pasted token goes into a header.
 */
export async function follow(
  path: readonly (string | number)[],
  query: Query,
  signal: AbortSignal,
  tell: (told: Told) => void,
  report: (state: "live" | "lost", detail: string) => void,
): Promise<void> {
  let last = "";
  const logs = new Map<number, string>();
  let tries = 0;
  while (!signal.aborted) {
    try {
      const extra: Record<string, string> = { accept: "text/event-stream" };
      if (last !== "") extra["last-event-id"] = last;
      const init: RequestInit = { headers: headers(extra), credentials: "same-origin", cache: "no-store", signal };
      const response = await fetch(address(path, { ...query, logs: [...logs].map((pair) => pair.join(":")).join() }), init);
      if (!response.ok) throw await refusal(response);
      report("live", "");
      const ended = await read(response, (told) => {
        tries = 0;
        if (told.id !== "") last = told.id;
        if (told.event === "log") logs.set(...(JSON.parse(told.data) as [number, string]));
        tell(told);
      });
      if (ended) return;
      report("lost", "the gateway ended the stream");
    } catch (error) {
      if (signal.aborted) return;
      if (error instanceof Refused && error.body.retry === "never") throw error;
      report("lost", error instanceof Error ? error.message : "lost");
    }
    await pause(AGAIN_MS[Math.min(tries, AGAIN_MS.length - 1)] ?? 8000, signal);
    tries += 1;
  }
}

/** Reads events until the body ends. True when the server said that nothing follows. */
async function read(response: Response, tell: (told: Told) => void): Promise<boolean> {
  const reader = response.body?.getReader();
  if (reader === undefined) return false;
  const decoder = new TextDecoder();
  let rest = "";
  let event = "message";
  let id = "";
  let data: string[] = [];
  for (;;) {
    const { done, value } = await reader.read();
    if (done) return false;
    rest += decoder.decode(value, { stream: true });
    if (rest.length > LINE_MAX) throw new Error("an event is too long");
    const lines = rest.split("\n");
    rest = lines.pop() ?? "";
    for (const line of lines) {
      if (line === "") {
        if (data.length > 0) tell({ event, id, data: data.join("\n") });
        if (event === "end") return true;
        event = "message";
        id = "";
        data = [];
      } else if (line.startsWith("data:")) data.push(line.slice(5).replace(/^ /, ""));
      else if (line.startsWith("event:")) event = line.slice(6).trim();
      else if (line.startsWith("id:")) id = line.slice(3).trim();
    }
  }
}

export function pause(ms: number, signal: AbortSignal): Promise<void> {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms);
    signal.addEventListener("abort", () => {
      clearTimeout(timer);
      resolve();
    }, { once: true });
  });
}

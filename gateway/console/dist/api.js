import { state } from "./state.js";
const BASE = "/console/api";
let token = null;
export function useToken(next) {
    token = next;
}
const KEY = "felix.console.key";
export async function openLink() {
    const secret = /^#link=([\w-]+)$/.exec(location.hash)?.[1];
    if (secret === undefined)
        return;
    history.replaceState(null, "", location.pathname);
    const response = await fetch(`${BASE}/link`, { method: "POST", headers: { authorization: `Bearer ${secret}`, "x-felix-console": "1" } });
    if (response.ok)
        localStorage.setItem(KEY, (await response.json()).key);
    else if (response.status === 401 && localStorage.getItem(KEY) === null)
        throw await refusal(response);
}
export class Refused extends Error {
    status;
    body;
    constructor(status, body) {
        super(body.message);
        this.status = status;
        this.body = body;
        this.name = "Refused";
    }
    get code() {
        return this.body.code;
    }
}
export function offline() {
    return new Refused(0, { code: "offline", message: "The gateway cannot be reached.", retry: "later", request_id: "–" });
}
export function isSignedOut(error) {
    return error instanceof Refused && (error.code === "signed_out" || error.code === "unauthenticated");
}
const ADVICE = {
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
export function advice(body) {
    const known = ADVICE[body.code];
    if (known !== undefined)
        return known;
    if (body.retry === "look_first")
        return "The change may have been made. Check before you repeat it.";
    if (body.retry === "later")
        return "Trying again may help.";
    return "Trying again will not help.";
}
function address(path, query) {
    const parts = path.map((part) => encodeURIComponent(String(part))).join("/");
    const search = new URLSearchParams();
    for (const [name, value] of Object.entries(query)) {
        if (value !== null && value !== undefined && value !== "")
            search.set(name, String(value));
    }
    const text = search.toString();
    return `${BASE}/${parts}${text === "" ? "" : `?${text}`}`;
}
function headers(extra) {
    const all = new Headers({ accept: "application/json", ...extra });
    const bearer = token ?? localStorage.getItem(KEY);
    if (bearer !== null)
        all.set("authorization", `Bearer ${bearer}`);
    return all;
}
async function refusal(response) {
    const request_id = response.headers.get("x-request-id") ?? "–";
    try {
        const body = (await response.json());
        if (body.code === "signed_out")
            localStorage.removeItem(KEY);
        if (typeof body.code === "string" && typeof body.message === "string") {
            return new Refused(response.status, { retry: "never", request_id, ...body });
        }
    }
    catch {
    }
    const message = `a proxy in front of the gateway answered with status ${response.status}`;
    return new Refused(response.status, { code: "unavailable", message, retry: "later", request_id });
}
async function send(method, url, body, signal) {
    if (method !== "GET" && !state.mayWrite) {
        throw new Refused(0, { code: "editing_off", message: "The console is read-only. Nothing was changed.", retry: "never", request_id: "–" });
    }
    const extra = method === "GET" ? {} : { "x-felix-console": "1" };
    if (body !== undefined)
        extra["content-type"] = "application/json";
    const init = { method, headers: headers(extra), credentials: "same-origin", cache: "no-store", redirect: "error" };
    if (body !== undefined)
        init.body = JSON.stringify(body);
    if (signal !== undefined)
        init.signal = signal;
    let response;
    try {
        response = await fetch(url, init);
    }
    catch (error) {
        if (signal?.aborted === true)
            throw error;
        throw method === "GET" ? offline() : unanswered();
    }
    if (!response.ok)
        throw await refusal(response);
    return response;
}
function unanswered() {
    return new Refused(0, { code: "outcome_unknown", message: "The gateway did not answer.", retry: "look_first", request_id: "–" });
}
export async function get(path, query = {}, signal) {
    return (await (await send("GET", address(path, query), undefined, signal)).json());
}
export async function post(path, body, signal) {
    return (await (await send("POST", address(path, {}), body, signal)).json());
}
export function postOnce(path, body) {
    const id = crypto.getRandomValues(new Uint32Array(4)).join("-");
    let firstAt = null;
    return () => {
        const age_ms = firstAt === null ? null : Math.max(0, Date.now() - firstAt);
        firstAt ??= Date.now();
        return post(path, { ...body, once: { id, age_ms } });
    };
}
export async function put(path, body) {
    return (await (await send("PUT", address(path, {}), body, undefined)).json());
}
export async function patch(path, body) {
    await send("PATCH", address(path, {}), body, undefined);
}
export async function remove(path, query) {
    return (await (await send("DELETE", address(path, query), undefined, undefined)).json());
}
const LINE_MAX = 16 * 1024 * 1024;
const AGAIN_MS = [500, 1000, 2000, 4000, 8000];
export async function follow(path, query, signal, tell, report) {
    let last = "";
    const logs = new Map();
    let tries = 0;
    while (!signal.aborted) {
        try {
            const extra = { accept: "text/event-stream" };
            if (last !== "")
                extra["last-event-id"] = last;
            const init = { headers: headers(extra), credentials: "same-origin", cache: "no-store", signal };
            const response = await fetch(address(path, { ...query, logs: [...logs].map((pair) => pair.join(":")).join() }), init);
            if (!response.ok)
                throw await refusal(response);
            report("live", "");
            const ended = await read(response, (told) => {
                tries = 0;
                if (told.id !== "")
                    last = told.id;
                if (told.event === "log")
                    logs.set(...JSON.parse(told.data));
                tell(told);
            });
            if (ended)
                return;
            report("lost", "the gateway ended the stream");
        }
        catch (error) {
            if (signal.aborted)
                return;
            if (error instanceof Refused && error.body.retry === "never")
                throw error;
            report("lost", error instanceof Error ? error.message : "lost");
        }
        await pause(AGAIN_MS[Math.min(tries, AGAIN_MS.length - 1)] ?? 8000, signal);
        tries += 1;
    }
}
async function read(response, tell) {
    const reader = response.body?.getReader();
    if (reader === undefined)
        return false;
    const decoder = new TextDecoder();
    let rest = "";
    let event = "message";
    let id = "";
    let data = [];
    for (;;) {
        const { done, value } = await reader.read();
        if (done)
            return false;
        rest += decoder.decode(value, { stream: true });
        if (rest.length > LINE_MAX)
            throw new Error("an event is too long");
        const lines = rest.split("\n");
        rest = lines.pop() ?? "";
        for (const line of lines) {
            if (line === "") {
                if (data.length > 0)
                    tell({ event, id, data: data.join("\n") });
                if (event === "end")
                    return true;
                event = "message";
                id = "";
                data = [];
            }
            else if (line.startsWith("data:"))
                data.push(line.slice(5).replace(/^ /, ""));
            else if (line.startsWith("event:"))
                event = line.slice(6).trim();
            else if (line.startsWith("id:"))
                id = line.slice(3).trim();
        }
    }
}
export function pause(ms, signal) {
    return new Promise((resolve) => {
        const timer = setTimeout(resolve, ms);
        signal.addEventListener("abort", () => {
            clearTimeout(timer);
            resolve();
        }, { once: true });
    });
}

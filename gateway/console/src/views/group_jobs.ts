/** Lists a group's running or retrying jobs, and retries or cancels one. */

import { get, post } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { type Child, fill, h } from "../dom.js";
import { relative, time } from "../format.js";
import { confirm, dialog, empty, guarded, toast } from "../overlay.js";
import { type Column, poll, skeleton, table, writeControls } from "../parts.js";
import { headline, reasonBox } from "../reason.js";
import { detail } from "../record.js";
import { link } from "../router.js";
import type { GroupJob, Page, Rec } from "../types.js";
import { apiPath, type GroupPart } from "./group.js";

type State = "running" | "retrying";

const NO_JOBS: Readonly<Record<State, string>> = { running: "No job is running", retrying: "No job waits for a retry" };

const ACTIONS = {
  retry: { button: "Retry now", effect: " runs again without waiting for its delay.", danger: false },
  cancel: { button: "Cancel job", effect: " will not be delivered again. A worker that runs it is not stopped, but its answer is refused.", danger: true },
} as const;

export async function jobs(part: GroupPart, state: State): Promise<void> {
  const { root, space, stream, group, signal } = part;
  const after = part.query.get("after");
  const list = h("div", { class: "view" }, skeleton(3));
  const failure = h("div", { class: "notice-slot" });
  let shown = "";
  const refresh = async () => {
    const { items, next } = await get<Page<GroupJob>>(apiPath(part, "jobs"), { state, after }, signal);
    // Drawing the same rows again would take the focus from their buttons.
    const now = JSON.stringify([items, next, items.map(when)]);
    if (now === shown) return;
    shown = now;
    if (items.length === 0) return fill(list, empty(NO_JOBS[state], "This list refreshes by itself."));
    fill(list, table(columns(part, state, open), items), next !== null && h("a", { href: link([space, "groups", stream, group, state], { after: next }) }, "Next page"));
  };
  const open = (job: GroupJob) => {
    const button = (action: keyof typeof ACTIONS) => {
      const onclick = () => {
        box.close();
        void guarded(failure, signal, () => act(part, job, action).then(refresh));
      };
      return h("button", { type: "button", onclick }, ACTIONS[action].button);
    };
    const buttons = h("div", { class: "row end" }, state === "retrying" && button("retry"), button("cancel"));
    const error = job.error === null ? h("p", { class: "muted" }, "No attempt has reported an error.") : reasonBox(job.error, null);
    const controls = writeControls({ action: "retry or cancel it", allowed: true, signal }, buttons);
    const box = dialog(`Job ${addressOf(job)}`, h("div", { class: "view" }, error, recordOf(part, job), controls));
  };
  root.append(failure, list, commandLine(() => felixctl(space, "group", "jobs", state, stream, group, after === null ? null : option("--after", after))));
  await poll(signal, 2000, root, () => refresh().finally(() => list.querySelector(".skeleton")?.remove()));
}

/** Shows the job's record, or why it cannot be read. */
function recordOf({ space, stream, signal }: GroupPart, { shard, offset }: GroupJob): HTMLElement {
  const box = h("div", {}, skeleton(2));
  void guarded(box, signal, async () => {
    fill(box, detail(await get<Rec>(["ns", space, "streams", stream, "records", offset], { shard }, signal), "auto"));
  });
  return box;
}

function columns({ space, stream }: GroupPart, state: State, open: (job: GroupJob) => void): Column<GroupJob>[] {
  const record = (job: GroupJob): Child => h("a", { href: link([space, "streams", stream], { shard: job.shard, from: job.offset }) }, addressOf(job));
  const worker: Column<GroupJob> = { name: "Worker", cell: (job) => job.worker ?? "–" };
  return [
    { name: "Job", cell: record },
    ...(state === "running" ? [worker] : []),
    { name: "Last error", kind: "wide", cell: (job) => (job.error === null ? "–" : headline(job.error)) },
    { name: "Attempts", kind: "num", cell: (job) => job.attempts ?? "–" },
    { name: state === "running" ? "Started" : "Next attempt", kind: "num", cell: (job) => h("span", { title: time(job.running_since_ms ?? job.retry_at_ms) }, when(job)) },
    { name: "Details", kind: "num", cell: (job) => h("button", { type: "button", class: "small", "aria-label": `Open job ${addressOf(job)}`, onclick: () => open(job) }, "Open") },
  ];
}

async function act(part: GroupPart, job: GroupJob, action: keyof typeof ACTIONS): Promise<void> {
  const { space, stream, group } = part;
  const { button, effect, danger } = ACTIONS[action];
  const what = h("p", {}, "Job ", h("b", {}, addressOf(job)), effect);
  const command = commandLine(() => felixctl(space, "group", "jobs", action, stream, group, addressOf(job)));
  if (!(await confirm({ title: button, what, button, danger, command }))) return;
  const { state } = await post<GroupJob>(apiPath(part, "jobs", action), { shard: job.shard, offset: job.offset });
  toast(`Job ${addressOf(job)} is ${state}`);
}

function addressOf({ shard, offset }: GroupJob): string {
  return `${shard}/${offset}`;
}

function when(job: GroupJob): string {
  const at = job.running_since_ms ?? job.retry_at_ms;
  if (at !== null) return relative(at);
  return job.state === "retrying" ? "when a worker is free" : "–";
}

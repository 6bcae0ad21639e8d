/** Shows a group's limits and retry policy, and sets the policy. */

import { get, put, remove } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { fill, h } from "../dom.js";
import { trackDrafts } from "../drafts.js";
import { duration } from "../format.js";
import { confirm, guarded } from "../overlay.js";
import { card, field, skeleton, writeControls } from "../parts.js";
import type { GroupPolicy } from "../types.js";
import type { GroupPart } from "./group.js";
import { limitsCard } from "./group_limits.js";

/** The API counts milliseconds, and the form seconds. */
const FIELDS = [
  { name: "attempts", label: "Attempts", flag: "--attempts", scale: 1 },
  { name: "backoff_ms", label: "First wait (seconds)", flag: "--backoff", scale: 1000 },
  { name: "backoff_max_ms", label: "Longest wait (seconds)", flag: "--backoff-max", scale: 1000 },
  { name: "multiplier", label: "Multiplier", flag: "--multiplier", scale: 1 },
  { name: "jitter_percent", label: "Jitter (%)", flag: "--jitter", scale: 1 },
] as const;

export async function limitsAndRetries(part: GroupPart): Promise<void> {
  const root = h("div", {}, skeleton(4));
  part.root.append(limitsCard(part), root);
  await retryPolicy({ ...part, root });
}

async function retryPolicy(part: GroupPart): Promise<void> {
  const { root, space, stream, group, signal } = part;
  const path = ["ns", space, "groups", stream, group, "policy"];
  const current = await get<GroupPolicy>(path, {}, signal);
  const fields = FIELDS.map((one) => {
    const input = h("input", { name: one.name, type: "number", min: 0, step: 1 / one.scale, required: true, value: current.policy[one.name] / one.scale });
    trackDrafts(input);
    return { ...one, input, value: () => Math.round(input.valueAsNumber * one.scale) };
  });
  const words = ["group", "policy", stream, group];
  const saveLine = () => felixctl(space, ...words, ...fields.map(({ flag, scale, value }) => option(flag, scale === 1 ? value() : `${value()}ms`)));
  const line = commandLine(saveLine);
  const failure = h("div", { class: "notice-slot" });
  const change = async (button: string, command: string, request: () => Promise<unknown>) => {
    const what = h("p", {}, "This applies to group ", h("b", {}, group), " on every shard of ", h("b", {}, stream), ".");
    if (!(await confirm({ title: `${button} the retry policy`, what, button, command: commandLine(() => command) }))) return;
    await guarded(failure, signal, () => request().then(() => retryPolicy(part)));
  };
  const save = (event: Event) => {
    event.preventDefault();
    const body = Object.fromEntries(fields.map(({ name, value }) => [name, value()]));
    void change("Save", saveLine(), () => put(path, body));
  };
  const reset = () => void change("Reset", felixctl(space, ...words, option("--reset")), () => remove(path, {}));
  const form = h(
    "form",
    { class: "view", onsubmit: save, oninput: () => line.refresh() },
    h("div", { class: "row" }, fields.map(({ label, input }) => field(label, input))),
    h("div", { class: "row end" }, h("button", { type: "button", onclick: reset }, "Reset"), h("button", { type: "submit", class: "primary" }, "Save")),
    line,
  );
  fill(root, card("Retry policy", summary(current), writeControls({ action: "change the policy", allowed: true, signal }, form), failure));
}

function summary({ policy, source, delays_ms }: GroupPolicy): HTMLElement {
  if (source === "mixed") return h("p", { class: "notice" }, "The shards have different policies. Save to give them all this one.");
  const more = delays_ms.length < policy.attempts - 1 ? " and so on" : "";
  return h(
    "p",
    { class: "sentence" },
    source === "default" && "This group has no policy, so felixctl's worker uses these defaults. ",
    delays_ms.length > 0 && `Waits between attempts: ${delays_ms.map(duration).join(", ")}${more}. `,
    `A record becomes a dead letter when attempt ${policy.attempts} fails.`,
  );
}

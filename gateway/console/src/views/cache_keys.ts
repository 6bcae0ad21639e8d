/** Keys of a cache, and the entry of one of them: value, version, history, editing under the version that was seen. */

import { get, isSignedOut, put, Refused, remove } from "../api.js";
import { commandLine, felixctl, option, quote } from "../command.js";
import { editable, encodeText, preview } from "../decode.js";
import { fill, h, type Child } from "../dom.js";
import { trackDrafts } from "../drafts.js";
import { bytes, duration, relative } from "../format.js";
import { confirm, empty, guarded, newest, problem, toast } from "../overlay.js";
import { badge, card, field, skeleton, writeControls } from "../parts.js";
import { payload } from "../record.js";
import { setQuery } from "../router.js";
import type { Entry, History, Page } from "../types.js";
import type { CachePart } from "./cache.js";

export async function keys(part: CachePart): Promise<void> {
  const { root, space, cache, query, signal } = part;
  let prefix = query.get("prefix") ?? "";
  let after = query.get("after");
  const list = h("div", {}, skeleton(5));
  const side = h("div", { class: "view details" });
  const line = commandLine(() => felixctl(space, "cache", "ls-keys", cache.cache, prefix === "" ? null : prefix, after === null ? null : option("--after", after)));
  let selected = query.get("key");
  const markSelected = () => {
    for (const row of list.querySelectorAll("tr[data-row]")) row.setAttribute("aria-current", String(row.getAttribute("data-row") === selected));
  };
  const open = (key: string) => {
    selected = key;
    setQuery({ key });
    markSelected();
    // On a narrow screen the details are below the list.
    void entry(part, side, key, load).then(() => side.scrollIntoView({ block: "nearest" }));
  };
  const load = () =>
    newest(list, signal, async (signal) => {
      const page = await get<Page<Entry>>(["ns", space, "caches", cache.cache, "keys"], { prefix, after, limit: 100 }, signal);
      const next = page.next;
      fill(
        list,
        page.items.length === 0 ? empty("No keys", prefix === "" ? "This cache is empty." : `No key begins with “${prefix}”.`) : keyTable(page.items, open),
        h(
          "div",
          { class: "row end" },
          after === null ? null : h("button", { type: "button", class: "small", "data-page": "back", onclick: () => turn(null) }, "First page"),
          next === null ? null : h("button", { type: "button", class: "small", "data-page": "next", onclick: () => turn(next) }, "More keys"),
        ),
      );
      markSelected();
    });
  const turn = (to: string | null) => {
    after = to;
    setQuery({ after });
    line.refresh();
    void load();
  };
  const search = h("input", { type: "search", value: prefix, placeholder: "Keys that begin with…  ( / )", "data-search": true, "aria-label": "Prefix" });
  root.append(
    h(
      "form",
      { class: "row center", onsubmit: (event: Event) => {
        event.preventDefault();
        [prefix, after] = [search.value, null];
        setQuery({ prefix, after });
        line.refresh();
        void load();
      } },
      h("div", { class: "grow" }, search),
      h("button", { type: "submit" }, "List"),
      h("button", { type: "button", onclick: () => {
        if (search.value !== "") open(search.value);
      }, title: "Open this key" }, "Open key"),
    ),
    h("div", { class: "grid" }, list, side),
    line,
  );
  if (selected === null) fill(side, h("p", { class: "muted" }, "Choose a key to see its value, its version and its history."));
  else void entry(part, side, selected, load);
  await load();
}

function keyTable(rows: readonly Entry[], open: (key: string) => void): HTMLElement {
  return h(
    "div",
    { class: "table-box" },
    h(
      "table",
      { class: "records" },
      h("thead", {}, h("tr", {}, ["Key", "Value", "Version", "Expires"].map((name, index) => h("th", { scope: "col", class: index > 1 ? "num" : "" }, name)))),
      h(
        "tbody",
        {},
        rows.map((row) => {
          const choose = (event: Event) => {
            if (event instanceof KeyboardEvent && event.key !== "Enter") return;
            open(row.key);
          };
          return h(
            "tr",
            { class: "open", tabindex: 0, "data-row": row.key, onclick: choose, onkeydown: choose },
            h("td", { class: "key" }, row.key),
            h("td", { class: "preview" }, preview(row.value, "auto")),
            h("td", { class: "num offset" }, row.version ?? "–"),
            h("td", { class: "num" }, row.expires_at_ms === null ? "never" : relative(row.expires_at_ms)),
          );
        }),
      ),
    ),
  );
}

async function entry(part: CachePart, side: HTMLElement, key: string, changed: () => Promise<void>): Promise<void> {
  const { space, cache } = part;
  fill(side, skeleton(6));
  await newest(side, part.signal, async (signal) => {
    const found = await get<Entry>(["ns", space, "caches", cache.cache, "entry"], { key }, signal);
    const past = h("div", {}, skeleton(3));
    fill(
      side,
      card(
        [h("code", { class: "entry-key" }, key), found.version === null ? badge("no value", "warn") : badge(`version ${found.version}`, "accent"), found.expires_at_ms === null ? null : badge(`expires ${relative(found.expires_at_ms)}`)],
        found.value === null ? h("p", { class: "muted" }, "This key has no value.") : payload(found.value, "auto"),
        editor({ ...part, signal }, found, () => entry(part, side, key, changed), changed),
        found.value !== null && commandLine(() => felixctl(space, "cache", "get", cache.cache, key)),
      ),
      card("History", past),
    );
    void guarded(past, signal, () => history({ ...part, signal }, past, key, found.version));
  });
}

/** Every version that the log still holds, newest first. */
async function history(part: CachePart, where: HTMLElement, key: string, current: number | null): Promise<void> {
  const { space, cache, signal } = part;
  const past = await get<History>(["ns", space, "caches", cache.cache, "history"], { key }, signal);
  const [oldest] = past.changes;
  const rows: Child = [...past.changes].reverse().map((change) =>
    h(
      "tr",
      {},
      h("td", { class: "num offset" }, change.version),
      h("td", { class: "preview" }, change.value === null ? h("i", { class: "muted" }, "deleted or expired") : preview(change.value, "auto")),
      h("td", { class: "num muted" }, change.value === null ? "" : bytes(change.value.bytes)),
      h("td", {}, change.version === current ? badge("now", "accent") : null),
    ),
  );
  fill(
    where,
    past.changes.length === 0 ? h("p", { class: "muted" }, "This key has no history.") : h("div", { class: "table-box" }, h("table", { class: "records" }, h("tbody", {}, rows))),
    past.compacted ? h("p", { class: "muted" }, "Compaction has removed older versions.") : null,
    oldest !== undefined && commandLine(() => felixctl(space, "cache", "watch", cache.cache, option("--key", key), option("--from-offset", oldest.version), option("--count", past.changes.length))),
  );
}

/** Writes under the version that is shown, so that nobody's change is lost unseen. */
function editor(part: CachePart, found: Entry, reload: () => Promise<void>, changed: () => Promise<void>): HTMLElement {
  const { space, cache, signal } = part;
  const { text, isBase64, exact } = editable(found.value);
  const value = h("textarea", { name: "value", rows: 5, value: text, spellcheck: "false" });
  const expiresAt = found.expires_at_ms;
  const ttl = h("input", { name: "ttl", type: "number", min: 1, placeholder: expiresAt === null ? "no expiry" : "as before", size: 8 });
  const forever = h("input", { type: "checkbox", onchange: () => (ttl.disabled = forever.checked) });
  const newTtl = () => (forever.checked || ttl.value === "" ? null : Number(ttl.value));
  const keptExpiry = () => (forever.checked || ttl.value !== "" ? null : expiresAt);
  trackDrafts(value, ttl);
  const said = h("div", {});
  const condition = found.version === null ? option("--if-absent") : option("--if-version", found.version);
  const putLine = () => {
    const kept = keptExpiry();
    const seconds = kept === null ? newTtl() : Math.max(1, Math.ceil((kept - Date.now()) / 1000));
    const command = felixctl(space, "cache", "put", cache.cache, found.key, isBase64 ? null : exact(value.value), condition, seconds === null ? null : option("--ttl", `${seconds}s`));
    return isBase64 ? `printf %s ${quote(exact(value.value))} | base64 -d | ${command}` : command;
  };
  const rmLine = () => felixctl(space, "cache", "rm", cache.cache, found.key, found.version === null ? null : condition, option("--yes"));
  const line = commandLine(putLine);
  for (const input of [value, ttl, forever]) input.addEventListener("input", () => line.refresh());
  const run = async (what: () => Promise<unknown>, done: string) => {
    try {
      await what();
      toast(done);
      // The user may have opened another key meanwhile.
      await Promise.all([signal.aborted || reload(), changed()]);
    } catch (error) {
      if (isSignedOut(error)) dispatchEvent(new CustomEvent("felix:signed-out"));
      if (signal.aborted) return toast(`Key ${found.key}: ${(error as Error).message}`, "bad");
      const conflict = error instanceof Refused && error.code === "version_mismatch";
      fill(said, problem(error), conflict ? h("button", { type: "button", onclick: () => void reload() }, "Load the current value") : null);
    }
  };
  const save = async (event: Event) => {
    event.preventDefault();
    const [seconds, kept] = [newTtl(), keptExpiry()];
    const life = seconds === null ? null : seconds * 1000;
    const expiry = life !== null ? ` It expires after ${duration(life)}.` : kept !== null ? ` It still expires ${relative(kept)}.` : expiresAt !== null && " It no longer expires.";
    const what = h("p", {}, "Set key ", h("b", {}, found.key), " of cache ", h("b", {}, cache.cache), found.version === null ? ", if it still has no value." : `, if it is still at version ${found.version}.`, expiry);
    if (!(await confirm({ title: "Set a key", what, button: "Set", command: commandLine(putLine) }))) return;
    const body = { key: found.key, value: isBase64 ? exact(value.value) : encodeText(exact(value.value)), ttl_ms: life, keep_expiry: kept !== null, if_version: found.version, if_absent: found.version === null };
    await run(() => put(["ns", space, "caches", cache.cache, "entry"], body), "set");
  };
  const drop = async () => {
    const what = h("p", {}, "Remove key ", h("b", {}, found.key), " of cache ", h("b", {}, cache.cache), ", if it is still at this version.");
    if (!(await confirm({ title: "Remove a key", what, button: "Remove", command: commandLine(rmLine), danger: true }))) return;
    await run(() => remove(["ns", space, "caches", cache.cache, "entry"], { key: found.key, if_version: found.version }), "removed");
  };
  const form = h(
    "form",
    { class: "view", onsubmit: (event: Event) => void save(event) },
    field(isBase64 ? "New value (as base64, because a text field would alter these bytes)" : "New value", value),
    h("div", { class: "row" }, field("Expires after (seconds)", ttl), expiresAt !== null && h("label", { class: "check" }, forever, "Remove the expiry"), h("span", { class: "grow" }), found.version === null ? null : h("button", { type: "button", class: "danger", onclick: () => void drop() }, "Remove"), h("button", { type: "submit", class: "primary" }, found.version === null ? "Set if absent" : `Set if version ${found.version}`)),
    line,
    said,
  );
  return writeControls({ action: "change a key", allowed: cache.may_write, signal }, form);
}

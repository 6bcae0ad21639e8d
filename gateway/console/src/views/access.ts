/** Who am I, and what may I? */

import { get } from "../api.js";
import { commandLine, felixctl } from "../command.js";
import { fill, h } from "../dom.js";
import { relative, time } from "../format.js";
import { newest } from "../overlay.js";
import { badge, card, facts, field, heading, select, table } from "../parts.js";
import { setQuery, type Context, type View } from "../router.js";
import { state } from "../state.js";
import type { Explanation, Grant, Me } from "../types.js";

export const access = (): View => ({ title: "Access", show });

async function show({ root, query, signal }: Context): Promise<void> {
  const me = await get<Me>(["me"], {}, signal);
  state.me = me;
  root.append(
    heading("Signed in", me.name ?? "Access"),
    h("div", { class: "grid" }, card("Identity", who(me)), explainer(me, query, signal)),
    card(["Permissions", badge(String(me.grants.length))], me.grants.length === 0 ? h("p", { class: "muted" }, "You have no permissions.") : grants(me.grants)),
    commandLine(() => felixctl(null, "whoami")),
  );
}

function who(me: Me): HTMLElement {
  return h(
    "div",
    { class: "view" },
    facts([
      ["principal", h("code", {}, me.principal)],
      ["tenant", me.tenant],
      ["roles", me.roles.length === 0 ? "–" : me.roles.map((role) => [badge(role, "accent"), " "])],
      ["delegated to", me.actor ?? "–"],
      ["session", me.session === null ? "–" : h("code", {}, me.session)],
      ["token expires", me.expires_at_ms === null ? "–" : `${time(me.expires_at_ms).slice(0, 19)}, ${relative(me.expires_at_ms)}`],
      ["this console", me.writable ? "allows changes while editing is on" : "is read-only (gateway setting)"],
      ["gateway", me.version],
    ]),
    me.via === "session" ? h("div", {}, h("button", { type: "button", onclick: () => void signOut() }, "Sign out")) : h("p", { class: "muted" }, me.via === "context" ? "You are using the context of felixctl console. Stop that command to sign out." : "You are using a pasted token. Close the page to sign out."),
  );
}

/** Ends the sign-in at the gateway; every live view of it ends with it. */
async function signOut(): Promise<void> {
  // With this cookie the browser is signed out even if the request below is lost.
  document.cookie = "__Host-felix_signed_out=1; Path=/; Max-Age=31536000; Secure; SameSite=Lax";
  await fetch("/auth/logout", { method: "POST", headers: { "x-felix-sign-out": "1" }, credentials: "same-origin" }).catch(() => null);
  dispatchEvent(new CustomEvent("felix:signed-out", { detail: "on purpose" }));
}

function explainer(me: Me, query: URLSearchParams, signal: AbortSignal): HTMLElement {
  const object = h("input", { type: "text", value: query.get("object") ?? `stream:${me.tenant}/default/orders`, spellcheck: "false", "data-search": true });
  const answer = h("div", { role: "status" });
  const action = select(me.actions.map((one) => [one, one] as const), query.get("action") ?? "stream.publish", () => line.refresh(), "Action");
  const line = commandLine(() => felixctl(null, "auth", "explain", action.value, object.value));
  object.addEventListener("input", () => line.refresh());
  const ask = () =>
    newest(answer, signal, async (signal) => {
      setQuery({ action: action.value, object: object.value });
      const said = await get<Explanation>(["explain"], { action: action.value, object: object.value }, signal);
      fill(
        answer,
        h("p", { class: said.allowed ? "notice good" : "notice" }, h("b", {}, said.allowed ? "Yes. " : "No. "), said.because),
        said.near.length === 0 ? null : h("div", {}, h("p", { class: "muted" }, "Similar permissions:"), h("ul", {}, said.near.map((near) => h("li", {}, h("code", {}, near.grant), " ", h("span", { class: "muted" }, near.lacks))))),
      );
    });
  if (query.get("action") !== null) void ask();
  return card("Check a permission", h("form", { class: "view", onsubmit: (event: Event) => {
    event.preventDefault();
    void ask();
  } }, h("div", { class: "row" }, field("Action", action), h("div", { class: "grow" }, field("Resource", object)), h("button", { type: "submit", class: "primary" }, "Explain"))), answer, line);
}

function grants(rows: readonly Grant[]): HTMLElement {
  return table<Grant>([{ name: "Action", cell: (grant) => h("code", {}, grant.action) }, { name: "Resource", kind: "wide", cell: (grant) => h("code", {}, grant.object) }], rows);
}

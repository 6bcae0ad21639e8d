import { follow } from "../api.js";
import { commandLine, felixctl, option } from "../command.js";
import { preview } from "../decode.js";
import { h } from "../dom.js";
import { count } from "../format.js";
import { LiveList } from "./live_list.js";
import { guarded } from "../overlay.js";
import { link, setQuery } from "../router.js";
export async function watch({ root, space, cache, query, signal }) {
    const prefix = query.get("prefix") ?? "";
    let paused = false;
    let [seen, dropped] = [0, 0];
    const failure = h("div", { class: "notice-slot" });
    const dot = h("span", { class: "live-dot" });
    const numbers = h("span", { class: "muted" });
    const list = new LiveList(() => {
        numbers.textContent = `${count(seen)} changes · ${count(dropped)} not shown`;
    });
    const pauseButton = h("button", { type: "button", class: "primary", "data-pause": true, onclick: () => {
            paused = !paused;
            pauseButton.textContent = paused ? "Resume" : "Pause";
        } }, "Pause");
    const take = (event, data) => {
        if (event === "dropped")
            dropped += JSON.parse(data).count;
        if (event === "changes") {
            for (const change of JSON.parse(data)) {
                seen += 1;
                if (paused)
                    dropped += 1;
                else
                    list.add(() => changeLine(space, cache.cache, change));
            }
        }
        if (event === "end" || event === "reset")
            list.addNotice(JSON.parse(data).message);
        list.redraw();
    };
    const search = h("input", { type: "search", value: prefix, placeholder: "Only keys that begin with…  ( / )", "data-search": true, "aria-label": "Prefix", onchange: () => {
            setQuery({ prefix: search.value }, "push");
            dispatchEvent(new Event("felix:navigate-again"));
        } });
    root.append(h("div", { class: "row center" }, dot, pauseButton, numbers, h("span", { class: "grow" }), search), failure, list.element, commandLine(() => felixctl(space, "cache", "watch", cache.cache, prefix === "" ? null : option("--prefix", prefix))));
    await guarded(failure, signal, () => follow(["ns", space, "caches", cache.cache, "watch"], { prefix }, signal, (told) => take(told.event, told.data), (now) => {
        dot.className = `live-dot ${now}`;
    }));
}
function changeLine(space, cache, change) {
    return h("div", { class: "tail-line" }, h("span", { class: "offset" }, `${change.shard}:${change.version}`), h("span", { class: "muted" }, change.retained ? "held" : change.value === null ? "gone" : "set"), h("span", {}, h("a", { href: link([space, "caches", cache], { key: change.key }) }, change.key)), h("span", {}, change.value === null ? h("i", { class: "muted" }, "deleted or expired") : preview(change.value, "auto")));
}

import { get, pause, Refused } from "./api.js";
import { fill, h } from "./dom.js";
import { plural } from "./format.js";
import { outages } from "./health.js";
import { path } from "./router.js";
const EVERY_MS = 3000;
export const banner = h("div", { class: "banner", role: "status" });
let watching = null;
export function startBanner(namespace) {
    stopBanner();
    watching = new AbortController();
    const { signal } = watching;
    let mayViewCluster = true;
    void watch(signal, async () => {
        if (!mayViewCluster)
            return null;
        try {
            const { brokers, shards } = await get(["outage"], {}, signal);
            const problems = outages(brokers, shards);
            return problems.length > 0 && [problems.join(" "), " ", h("a", { href: path(namespace(), "cluster") }, "Cluster health")];
        }
        catch (error) {
            if (error instanceof Refused && error.status === 403)
                mayViewCluster = false;
            if (error instanceof Refused && error.code === "context_refused")
                return `The console has no valid token: ${error.message}`;
            return isOutage(error) && error.code !== "offline" && "The control plane does not answer. Until it does, nobody can sign in or change streams, and failed brokers are not replaced.";
        }
    });
    void watch(signal, async () => {
        try {
            if (!mayViewCluster)
                return await unservedShards(namespace(), signal);
            await get(["brokers"], {}, signal);
            return null;
        }
        catch (error) {
            if (!isOutage(error))
                return null;
            return `${error.code === "offline" ? "The gateway does not answer." : "The gateway gets no answer from the brokers."} What this page shows may be out of date.`;
        }
    });
}
export function isBannerShown() {
    return banner.textContent !== "";
}
export function stopBanner() {
    watching?.abort();
    fill(banner);
}
async function unservedShards(namespace, signal) {
    const { items } = await get(["ns", namespace, "streams"], { limit: 200 }, signal);
    const unserved = items.flatMap(({ stream, shards }) => shards.filter(({ error }) => error !== null).map(() => stream));
    const names = [...new Set(unserved)];
    return names.length > 0 && `${plural(unserved.length, "shard")} cannot be read or written, in ${names.slice(0, 3).join(", ")}${names.length > 3 ? " and others" : ""}. Tell an operator.`;
}
function isOutage(error) {
    return error instanceof Refused && (error.status === 0 || error.status >= 500);
}
async function watch(signal, check) {
    const line = banner.appendChild(h("p", {}));
    while (!signal.aborted) {
        if (!document.hidden) {
            const next = h("p", {}, await check());
            if (next.textContent !== line.textContent)
                line.replaceChildren(...next.childNodes);
        }
        await pause(EVERY_MS, signal);
    }
}

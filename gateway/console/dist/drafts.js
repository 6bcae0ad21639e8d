import { state } from "./state.js";
const PREFIX = "felix.console.draft ";
function owner() {
    return `${PREFIX}${state.me?.principal} `;
}
function storageKey(input) {
    return `${owner()}${location.pathname}${location.search} ${input.name}`;
}
export function trackDrafts(...inputs) {
    for (const input of inputs) {
        const mark = () => input.toggleAttribute("data-draft", true);
        input.addEventListener("input", mark);
        const saved = sessionStorage.getItem(storageKey(input));
        if (saved === null)
            continue;
        sessionStorage.removeItem(storageKey(input));
        input.value = saved;
        mark();
    }
}
export function saveDrafts() {
    const inputs = document.querySelectorAll("[data-draft]");
    try {
        for (const input of inputs)
            sessionStorage.setItem(storageKey(input), input.value);
    }
    catch {
        return "What you typed was too large to keep.";
    }
    return inputs.length === 0 ? "" : "What you typed is kept.";
}
export function dropOtherDrafts() {
    for (const key of Object.keys(sessionStorage)) {
        if (key.startsWith(PREFIX) && !key.startsWith(owner()))
            sessionStorage.removeItem(key);
    }
}

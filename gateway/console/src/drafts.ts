/** Keeps what the user typed when a session ends, and restores it when the same user returns to the same view. */

import { state } from "./state.js";

type Input = HTMLInputElement | HTMLTextAreaElement;

const PREFIX = "felix.console.draft ";

function owner(): string {
  return `${PREFIX}${state.me?.principal} `;
}

function storageKey(input: Input): string {
  return `${owner()}${location.pathname}${location.search} ${input.name}`;
}

/** Restores the saved text of named inputs, and marks them for saving once they are edited. */
export function trackDrafts(...inputs: Input[]): void {
  for (const input of inputs) {
    const mark = () => input.toggleAttribute("data-draft", true);
    input.addEventListener("input", mark);
    const saved = sessionStorage.getItem(storageKey(input));
    if (saved === null) continue;
    sessionStorage.removeItem(storageKey(input));
    input.value = saved;
    mark();
  }
}

/** Saves the edited inputs in this tab. Returns a sentence for the user, which is empty if nothing was edited. */
export function saveDrafts(): string {
  const inputs = document.querySelectorAll<Input>("[data-draft]");
  try {
    for (const input of inputs) sessionStorage.setItem(storageKey(input), input.value);
  } catch {
    return "What you typed was too large to keep.";
  }
  return inputs.length === 0 ? "" : "What you typed is kept.";
}

/** Deletes the drafts of everyone but the signed-in user. */
export function dropOtherDrafts(): void {
  for (const key of Object.keys(sessionStorage)) {
    if (key.startsWith(PREFIX) && !key.startsWith(owner())) sessionStorage.removeItem(key);
  }
}

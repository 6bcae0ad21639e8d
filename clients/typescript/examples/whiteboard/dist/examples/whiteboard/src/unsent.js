import { readEdit, writeEdit } from "./edits.js";
const PREFIX = "felix.whiteboard.unsent ";
function prefixOf(subject) {
    return `${PREFIX}${encodeURIComponent(subject)} `;
}
/** Replaces what is stored for this board. False when the tab's storage is full. */
export function keepUnsent(board, subject, edits) {
    try {
        if (edits.length === 0)
            sessionStorage.removeItem(prefixOf(subject) + board);
        else
            sessionStorage.setItem(prefixOf(subject) + board, JSON.stringify(edits.map(writeEdit)));
        return true;
    }
    catch {
        return false;
    }
}
export function loadUnsent(board, subject) {
    try {
        const stored = JSON.parse(sessionStorage.getItem(prefixOf(subject) + board) ?? "[]");
        return stored.map(readEdit).filter((edit) => edit !== null);
    }
    catch {
        return [];
    }
}
/** Whether closing the tab would lose edits of any board. */
export function hasUnsent() {
    return Object.keys(sessionStorage).some((key) => key.startsWith(PREFIX));
}
/** Deletes the edits of all users, or of all but one. */
export function forgetUnsent(except) {
    for (const key of Object.keys(sessionStorage)) {
        if (key.startsWith(PREFIX) && (except === undefined || !key.startsWith(prefixOf(except))))
            sessionStorage.removeItem(key);
    }
}

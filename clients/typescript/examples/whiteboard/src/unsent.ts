/**
 * Stores unconfirmed edits in the tab, so that they survive a reload, a visit to another board and the end of a session.
 * They are deleted when another user signs in. Sending one twice is harmless: the board counts each id once.
 */
import type { Edit } from "./edits.js";
import { readEdit, writeEdit } from "./edits.js";

const PREFIX = "felix.whiteboard.unsent ";

function prefixOf(subject: string): string {
  return `${PREFIX}${encodeURIComponent(subject)} `;
}

/** Replaces what is stored for this board. False when the tab's storage is full. */
export function keepUnsent(board: string, subject: string, edits: readonly Edit[]): boolean {
  try {
    if (edits.length === 0) sessionStorage.removeItem(prefixOf(subject) + board);
    else sessionStorage.setItem(prefixOf(subject) + board, JSON.stringify(edits.map(writeEdit)));
    return true;
  } catch {
    return false;
  }
}

export function loadUnsent(board: string, subject: string): readonly Edit[] {
  try {
    const stored = JSON.parse(sessionStorage.getItem(prefixOf(subject) + board) ?? "[]") as unknown[];
    return stored.map(readEdit).filter((edit) => edit !== null);
  } catch {
    return [];
  }
}

/** Whether closing the tab would lose edits of any board. */
export function hasUnsent(): boolean {
  return Object.keys(sessionStorage).some((key) => key.startsWith(PREFIX));
}

/** Deletes the edits of all users, or of all but one. */
export function forgetUnsent(except?: string): void {
  for (const key of Object.keys(sessionStorage)) {
    if (key.startsWith(PREFIX) && (except === undefined || !key.startsWith(prefixOf(except)))) sessionStorage.removeItem(key);
  }
}

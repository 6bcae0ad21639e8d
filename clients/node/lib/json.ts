/**
 * Converts the data, progress and results of jobs to and from JSON.
 *
 * A bigint is written as an integer with a tab behind it. Other languages ignore the tab, and this package reads a bigint
 * again. Node.js 20 cannot write or read a number's digits, so they pass through `JSON` as a marked string.
 */

import { randomUUID } from "node:crypto";

import { textOf } from "./printing.js";

const MARK = randomUUID();
const MARKED = new RegExp(`"${MARK}([^"]*)"`, "g");
const MAY_HOLD_BIGINT = /\d\t|\d{16}/;
const STRING_OR_NUMBER = /"[^"\\]*(?:\\.[^"\\]*)*"|(-?\d+)([.eE][\d.eE+-]*|\t)?/g;

type Replacer = (key: string, value: unknown) => unknown;

/** @internal Refuses a bigint, because `Job.json` would round it. */
export function encodedData(data: unknown, name: string): string {
  return stringified(data, name, refuseEmptied);
}

/** @internal */
export function encoded(value: unknown, name: string): string {
  const json = stringified(value, name, markIntegers);
  return json.replace(MARKED, (_, text: string) => (text.includes("e") ? text : `${text}\t`));
}

/** @internal A program in Rust may store any bytes. They are returned as they are, unless they are JSON. */
export function decoded(bytes: Uint8Array | null): unknown {
  if (bytes === null || bytes.length === 0) return null;
  try {
    const json = textOf(bytes);
    return MAY_HOLD_BIGINT.test(json) ? JSON.parse(json.replace(STRING_OR_NUMBER, markBigint), unmark) : JSON.parse(json);
  } catch {
    return bytes;
  }
}

function stringified(value: unknown, name: string, replacer: Replacer): string {
  let json: string | undefined;
  try {
    json = JSON.stringify(value, replacer);
  } catch (cause) {
    throw new TypeError(`${name} must be convertible to JSON: ${cause}`, { cause });
  }
  if (json === undefined) throw new TypeError(`${name} must be convertible to JSON, but is of the type ${typeof value}`);
  return json;
}

/** JSON would store these as `{}`. */
function refuseEmptied(_key: string, value: unknown): unknown {
  if (value instanceof Promise) throw new TypeError("it holds a Promise; await that first");
  if (value instanceof Map || value instanceof Set) throw new TypeError("it holds a Map or a Set; use an object or an array");
  return value;
}

function markIntegers(key: string, value: unknown): unknown {
  if (typeof value === "bigint") return `${MARK}${value}`;
  // Without an exponent, so large a number would be read as a bigint.
  if (Number.isInteger(value) && !Number.isSafeInteger(value)) return `${MARK}${(value as number).toExponential()}`;
  return refuseEmptied(key, value);
}

function markBigint(token: string, digits: string | undefined, rest: string | undefined): string {
  const isBigint = rest === "\t" || (digits !== undefined && rest === undefined && !Number.isSafeInteger(Number(digits)));
  return isBigint ? `"${MARK}${digits}"` : token;
}

function unmark(_key: string, value: unknown): unknown {
  return typeof value === "string" && value.startsWith(MARK) ? BigInt(value.slice(MARK.length)) : value;
}

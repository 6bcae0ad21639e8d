/** The kinds of value that arguments and options can have. The native library checks the ranges of integers. */

import { type Check, kind } from "./checks.js";

function isInteger(value: unknown): boolean {
  return typeof value === "bigint" || Number.isInteger(value);
}

function isNumber(value: unknown): boolean {
  return typeof value === "bigint" || (typeof value === "number" && !Number.isNaN(value));
}

function isDate(value: unknown): boolean {
  return value instanceof Date && !Number.isNaN(value.getTime());
}

export const TEXT = kind("a string", (value) => typeof value === "string");
export const FLAG = kind("true or false", (value) => typeof value === "boolean");
export const INTEGER = kind("an integer", isInteger);
export const NUMBER = kind("a number", isNumber);
export const FUNCTION = kind("a function", (value) => typeof value === "function");
export const LIST = kind("an array", Array.isArray);
export const OBJECT = kind("an object", (value) => typeof value === "object" && value !== null);
export const TIME = kind("a valid Date", (value) => isDate(value) || isNumber(value));
/** @internal A number could be meant as a delay. */
export const DATE = kind("a valid Date", isDate);
export const SIGNAL = kind("an AbortSignal", (value) => typeof (value as AbortSignal).addEventListener === "function");

export const PAYLOAD = kind(
  "bytes or a string, such as the result of JSON.stringify",
  (value) => typeof value === "string" || ArrayBuffer.isView(value) || value instanceof ArrayBuffer,
);

const PLACES = '"live", "earliest", an offset or a Date';
const PLACE = kind(PLACES, (value) => typeof value === "string" || isInteger(value) || isDate(value));

export const FROM: Check = (value, name, call) => {
  PLACE(value, name, call);
  if (typeof value === "string" && !["live", "latest", "earliest"].includes(value)) {
    throw new RangeError(`${call}: ${name} must be ${PLACES}, but is "${value}"`);
  }
};

/** The native library's longest duration, which is about 300 years. */
export const DURATION_MS_MAX = 1e13;
const MILLISECONDS = kind("a number of milliseconds", isNumber);

export const DURATION: Check = (value, name, call) => {
  MILLISECONDS(value, name, call);
  if (Number(value) < 0 || Number(value) > DURATION_MS_MAX) {
    throw new RangeError(`${call}: ${name} must be from 0 to ${DURATION_MS_MAX} ms, but is ${value}`);
  }
};

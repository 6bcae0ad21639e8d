/** Checks arguments and options, so that a mistake is reported by the name that the caller wrote. */

interface Kind {
  readonly expected: string;
  fits(value: unknown): boolean;
}

export const TEXT: Kind = { expected: "a string", fits: (value) => typeof value === "string" };
export const NUMBER: Kind = { expected: "a number", fits: (value) => typeof value === "number" };
export const FLAG: Kind = { expected: "true or false", fits: (value) => typeof value === "boolean" };
export const FUNCTION: Kind = { expected: "a function", fits: (value) => typeof value === "function" };
export const OBJECT: Kind = { expected: "an object", fits: (value) => typeof value === "object" && value !== null };
export const ANY: Kind = { expected: "any value", fits: () => true };
export const DATE: Kind = { expected: "a valid Date", fits: (value) => Number.isFinite(Object(value).getTime?.()) };
export const SIGNAL: Kind = { expected: "an AbortSignal", fits: (value) => "addEventListener" in Object(value) };
export const FROM: Kind = {
  expected: '"live", "earliest" or an offset',
  fits: (value) => typeof value === "number" || value === "live" || value === "latest" || value === "earliest",
};
export const ADDRESS: Kind = { expected: "an address", fits: (value) => typeof value === "string" || value instanceof URL };
export const CONDITION: Kind = { expected: '"absent" or { version }', fits: (value) => value === "absent" || "version" in Object(value) };

export function checkArgument(value: unknown, name: string, kind: Kind): void {
  if (!kind.fits(value)) throw new TypeError(`${name} must be ${kind.expected}`);
}

/** An unknown option is a `TypeError` that lists the valid ones. `kinds` has an entry for each option. */
export function checkOptions<T extends object>(call: string, options: T, kinds: { readonly [Name in keyof T]-?: Kind }): void {
  const known = new Map<string, Kind>(Object.entries(kinds));
  const names = [...known.keys()].join(", ");
  // As in `isBrief && { ttlMs }`.
  if ((options as unknown) === false) return;
  if (!OBJECT.fits(options) || SIGNAL.fits(options)) throw new TypeError(`${call}: options must be an object such as { ${names} }`);
  for (const [name, value] of Object.entries(options)) {
    if (value === undefined || value === null) continue;
    const kind = known.get(name);
    if (kind === undefined) throw new TypeError(`${call} has no option ${name}; it takes ${names}`);
    checkArgument(value, `${call}: ${name}`, kind);
  }
}

/** Checks the options of a call that takes only a signal. */
export function checkSignal(call: string, options: { readonly signal?: AbortSignal }): void {
  checkOptions(call, options, { signal: SIGNAL });
}

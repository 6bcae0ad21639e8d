/** Checks arguments and options, so that a mistake is reported by the name that the caller wrote. */
export const TEXT = { expected: "a string", fits: (value) => typeof value === "string" };
export const NUMBER = { expected: "a number", fits: (value) => typeof value === "number" };
export const FLAG = { expected: "true or false", fits: (value) => typeof value === "boolean" };
export const FUNCTION = { expected: "a function", fits: (value) => typeof value === "function" };
export const OBJECT = { expected: "an object", fits: (value) => typeof value === "object" && value !== null };
export const ANY = { expected: "any value", fits: () => true };
export const DATE = { expected: "a valid Date", fits: (value) => Number.isFinite(Object(value).getTime?.()) };
export const SIGNAL = { expected: "an AbortSignal", fits: (value) => "addEventListener" in Object(value) };
export const FROM = {
    expected: '"live", "earliest" or an offset',
    fits: (value) => typeof value === "number" || value === "live" || value === "latest" || value === "earliest",
};
export const ADDRESS = { expected: "an address", fits: (value) => typeof value === "string" || value instanceof URL };
export const CONDITION = { expected: '"absent" or { version }', fits: (value) => value === "absent" || "version" in Object(value) };
export function checkArgument(value, name, kind) {
    if (!kind.fits(value))
        throw new TypeError(`${name} must be ${kind.expected}`);
}
/** An unknown option is a `TypeError` that lists the valid ones. `kinds` has an entry for each option. */
export function checkOptions(call, options, kinds) {
    const known = new Map(Object.entries(kinds));
    const names = [...known.keys()].join(", ");
    // As in `isBrief && { ttlMs }`.
    if (options === false)
        return;
    if (!OBJECT.fits(options) || SIGNAL.fits(options))
        throw new TypeError(`${call}: options must be an object such as { ${names} }`);
    for (const [name, value] of Object.entries(options)) {
        if (value === undefined || value === null)
            continue;
        const kind = known.get(name);
        if (kind === undefined)
            throw new TypeError(`${call} has no option ${name}; it takes ${names}`);
        checkArgument(value, `${call}: ${name}`, kind);
    }
}
/** Checks the options of a call that takes only a signal. */
export function checkSignal(call, options) {
    checkOptions(call, options, { signal: SIGNAL });
}

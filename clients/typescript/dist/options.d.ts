/** Checks arguments and options, so that a mistake is reported by the name that the caller wrote. */
interface Kind {
    readonly expected: string;
    fits(value: unknown): boolean;
}
export declare const TEXT: Kind;
export declare const NUMBER: Kind;
export declare const FLAG: Kind;
export declare const FUNCTION: Kind;
export declare const OBJECT: Kind;
export declare const ANY: Kind;
export declare const DATE: Kind;
export declare const SIGNAL: Kind;
export declare const FROM: Kind;
export declare const ADDRESS: Kind;
export declare const CONDITION: Kind;
export declare function checkArgument(value: unknown, name: string, kind: Kind): void;
/** An unknown option is a `TypeError` that lists the valid ones. `kinds` has an entry for each option. */
export declare function checkOptions<T extends object>(call: string, options: T, kinds: {
    readonly [Name in keyof T]-?: Kind;
}): void;
/** Checks the options of a call that takes only a signal. */
export declare function checkSignal(call: string, options: {
    readonly signal?: AbortSignal;
}): void;
export {};

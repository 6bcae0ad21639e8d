/** Checks arguments and options, so that a mistake is reported by the name that the caller wrote. */

/** @internal Throws unless the value is fit for the argument or option `name` of `call`. */
export type Check = (value: unknown, name: string, call: string) => void;

/** @internal A check for each field of `T`. A field that is added to `T` does not compile until it has one. */
export type Fields<T> = { readonly [Name in keyof T]-?: Check };

/** @internal */
export function kind(expected: string, fits: (value: unknown) => boolean): Check {
  return (value, name, call) => {
    if (!fits(value)) throw new TypeError(`${call}: ${name} must be ${expected}, but is ${describe(value)}`);
  };
}

/** @internal */
export function optional(check: Check): Check {
  return (value, name, call) => {
    if (value !== undefined && value !== null) check(value, name, call);
  };
}

/** Never shows the value itself, which may be a secret. */
function describe(value: unknown): string {
  if (value === null || value === undefined || Number.isNaN(value)) return `${value}`;
  if (typeof value !== "object") return `a ${typeof value}`;
  const type = value.constructor?.name ?? "Object";
  return type === "Object" ? "an object" : `of the class ${type}`;
}

/** @internal Checks an object of optional fields. An unknown field is a `TypeError` that lists the valid ones. */
export function optionsOf<T>(fields: Fields<T>): Check {
  const checks = new Map<string, Check>(Object.entries(fields));
  const names = [...checks.keys()].join(", ");
  return optional((value, name, call) => {
    // As in `isBrief && { ttlMs }`.
    if (value === false) return;
    if (typeof value !== "object" || value instanceof AbortSignal || value instanceof Date) {
      throw new TypeError(`${call}: ${name} must be an object such as { ${names} }, but is ${describe(value)}`);
    }
    const given = value as Readonly<Record<string, unknown>>;
    for (const field in given) {
      if (given[field] === undefined || given[field] === null) continue;
      const check = checks.get(field);
      if (!check) throw new TypeError(`${call} has no option ${field}; it takes ${names}`);
      check(given[field], field, call);
    }
  });
}

/** The checks of a method's parameters, by name and in order. */
type Signature = Readonly<Record<string, Check>>;

/** @internal Makes these methods check their arguments first. A mistake throws, or rejects the promise that they return. */
export function checkMethods<T extends object>(
  prototype: T,
  failure: "throws" | "rejects",
  signatures: { readonly [Method in keyof T]?: Signature },
): void {
  const methods = prototype as Record<string, (...args: unknown[]) => unknown>;
  for (const [name, signature] of Object.entries(signatures as Record<string, Signature>)) {
    const method = methods[name] as (...args: unknown[]) => unknown;
    const call = `${prototype.constructor.name}.${name}`;
    const parameters = Object.entries(signature).map(([parameter, check]) => ({ parameter, check }));
    function checked(this: T, ...args: unknown[]): unknown {
      try {
        let index = 0;
        for (const { parameter, check } of parameters) check(args[index++], parameter, call);
      } catch (error) {
        // Leaves out the checks, so that the caller's frame comes first.
        Error.captureStackTrace(error as Error, checked);
        if (failure === "throws") throw error;
        return Promise.reject(error);
      }
      return method.apply(this, args);
    }
    methods[name] = Object.defineProperty(checked, "name", { value: name });
  }
}

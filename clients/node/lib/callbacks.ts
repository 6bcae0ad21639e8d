/** Calling a generator function runs none of its code. Its return must not finish a job or commit a transaction. */

const ADVICE = "remove the * and the yield, or pass a function that loops over the generator";

/** @internal */
export function requireFunction(value: unknown, what: string): void {
  if (typeof value !== "function") throw new TypeError(`${what} must be a function`);
  // Unlike `util.types.isGeneratorFunction`, the tag also reveals a bound function.
  if (Object.prototype.toString.call(value).endsWith("GeneratorFunction]")) {
    throw new TypeError(`${what} must not be a generator, because calling it would run none of its code; ${ADVICE}`);
  }
}

/** @internal Catches a generator behind a wrapper, or one that a compiler rewrote. Only its result reveals it. */
export function refuseReturnedGenerator(result: unknown, what: string): void {
  const methods = result as Partial<Generator> | null | undefined;
  if (typeof methods?.next === "function" && typeof methods.throw === "function") {
    throw new TypeError(`${what} returned a generator, whose code has not run; ${ADVICE}`);
  }
}

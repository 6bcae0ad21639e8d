/** The entry for `import`. It shares the classes of the CommonJS entry, so `instanceof` works across both. */

export * from "./index.js";

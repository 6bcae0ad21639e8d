// Runs Keyv's published suite, and our own checks, with Keyv 5 and 6. `test_node_applications.py` starts it.
import { createRequire } from "node:module";
import keyvTestSuite, { keyvIteratorTests } from "@keyv/test-suite";
import Keyv5 from "keyv";
import Keyv6 from "keyv6";
import * as vitest from "vitest";

const { afterAll, describe, expect, it } = vitest;
const require = createRequire(import.meta.url);
const { connect } = require("@felix/node");
const { KeyvFelix } = require("@felix/node/keyv");

/**
 * The suite was written for Keyv 5, where all of it applies. These tests contradict Keyv 6 itself, so they must also fail
 * with its own store. The suite's compression tests use no store.
 */
const NOT_FOR_KEYV_6 = {
  ".deleteMany([keys]) with nonexistent keys resolves to false": "Keyv 6 resolves with an array, one answer for each key",
};

const client = await connect();
const store = () => new KeyvFelix(process.env.CACHE, client);
afterAll(() => client.close());

describe("the suite with Keyv 5", () => {
  keyvTestSuite(vitest, Keyv5, store);
  keyvIteratorTests(vitest, Keyv5, store);
});

describe("the suite with Keyv 6", () => {
  const applicable = { ...vitest, it: (name, body) => name in NOT_FOR_KEYV_6 || it(name, body) };
  keyvTestSuite(applicable, Keyv6, store);
  keyvIteratorTests(applicable, Keyv6, store);
});

describe("what is left out fails with Keyv 6's own store too", () => {
  const leftOut = { ...vitest, it: (name, body) => name in NOT_FOR_KEYV_6 && it.fails(name, body) };
  keyvTestSuite(leftOut, Keyv6, () => new Map());
});

describe.each([
  { version: 5, Keyv: Keyv5 },
  { version: 6, Keyv: Keyv6 },
])("Keyv $version", ({ version, Keyv }) => {
  const cache = client.cache(process.env.CACHE);
  const keyvOf = (name) => new Keyv(store(), { namespace: `${version}-${name}` });

  it("gives Felix the lifetime, so that it frees the entry", async () => {
    await keyvOf("ttl").setMany([
      { key: "brief", value: 1, ttl: 3_600_000.5 },
      { key: "lasting", value: 1 },
      { key: "unending", value: 1, ttl: Number.POSITIVE_INFINITY },
    ]);
    const hours = [];
    for await (const { expiresAtMs } of cache.list(`${version}-ttl`)) {
      hours.push(expiresAtMs && Math.round((expiresAtMs - Date.now()) / 3_600_000));
    }
    expect(hours).toEqual([1, null, null]);
  });

  it("clears all of its namespace, and neither a longer one nor other keys", async () => {
    const [own, longer] = [keyvOf("a"), keyvOf("a::b")];
    const keys = Array.from({ length: 300 }, (_, number) => `${number}`);
    await Promise.all([own.setMany(keys.map((key) => ({ key, value: 1 }))), longer.set("k", 2), cache.put("k", "3")]);
    await own.clear();
    expect(await own.hasMany(keys)).not.toContain(true);
    await new Keyv(store()).clear();
    expect([await longer.get("k"), await cache.getText("k")]).toEqual([2, "3"]);
  });

  it("answers deleteMany as this version expects", async () => {
    const keyv = keyvOf("many");
    await keyv.set("there", 1);
    expect(await keyv.deleteMany(["there", "absent"])).toEqual(version === 5 ? false : [true, false]);
  });

  it("keeps no older value after a refused set", async () => {
    const codes = [];
    const keyv = keyvOf("refused").on("error", (error) => codes.push(error.code));
    const [keys, tooLarge] = [["one", "many", "beside"], "x".repeat(2 ** 20)];
    await keyv.setMany(keys.map((key) => ({ key, value: "older" })));
    await keyv.set("one", tooLarge);
    await keyv.setMany([
      { key: "many", value: tooLarge },
      { key: "beside", value: "newer" },
    ]);
    expect(await keyv.getMany(keys)).toEqual([undefined, undefined, "newer"]);
    expect(codes).toEqual(["limit_exceeded", "limit_exceeded"]);
  });

  it("tells its listener of a failed read, once", async () => {
    const codes = [];
    const keyv = new Keyv(new KeyvFelix("missing", client)).on("error", (error) => codes.push(error.code));
    expect([await keyv.get("k"), codes]).toEqual([undefined, ["not_found"]]);
  });

  it("closes its own client but not a shared one, and connects again", async () => {
    for (const keyv of [new Keyv(new KeyvFelix(process.env.CACHE)), keyvOf("shared")]) {
      await keyv.set("kept", version);
      await keyv.disconnect();
      expect(await keyv.get("kept")).toBe(version);
      await keyv.disconnect();
    }
  });
});

it("a store whose first connection failed tries again", async () => {
  const options = { context: "missing" };
  const own = new KeyvFelix(process.env.CACHE, options);
  await expect(own.get("k")).rejects.toThrow(RangeError);
  options.context = undefined;
  expect(await own.set("k", "v")).toBe(true);
  await own.disconnect();
});

it("a store refuses an option whose meaning would be lost", () => {
  expect(() => new KeyvFelix("c", { url: "redis://127.0.0.1" })).toThrow(/no option url; it takes .*brokers/);
});

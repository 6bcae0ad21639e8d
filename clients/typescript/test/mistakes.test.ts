/** What the client does with the mistakes that people make first. */
import assert from "node:assert/strict";
import { test } from "node:test";
import { FEATURES, FelixClient, unstamp } from "@felix/web";
import { settle } from "@felix/web/fake";
import { GatewaySignIn, SignIn } from "@felix/web/sign-in";
import { connected, take, world } from "./world.js";

/** Passes what the types forbid, as a program in JavaScript can. */
const wrong = (value: unknown): never => value as never;

for (const features of [FEATURES, FEATURES.filter((name) => name !== "binary")]) {
  test(`a stored 7 is 7 wherever it is returned, ${features === FEATURES ? "with" : "without"} binary frames`, async () => {
    const { client } = await connected(world(), { features });
    const cache = client.cache("snapshot");
    const edits = client.subscribe("edits", { from: "earliest" });
    const cursors = client.subscribe("cursors");
    await cursors.started();
    await Promise.all([cache.put("n", "7"), client.publish("edits", "7"), client.publish("cursors", "7")]);
    const presence = client.presence("presence", { key: "me", data: 7 });
    await settle();
    const [event] = await take(edits, 1);
    const [cursor] = await take(cursors, 1);
    assert.ok(event && cursor);
    const values = [
      await cache.get("n"), (await cache.watch().next()).value?.bytes, cache.entries.get("n"), event.bytes, event.bytes.slice(),
      (await client.read("edits", { from: 0 })).records[0]?.bytes, unstamp(cursor.bytes)?.payload, presence.members[0]?.bytes,
    ];
    for (const value of values) {
      assert.deepEqual([Number(value), Number.parseInt(wrong(value), 10), JSON.parse(wrong(value)), `${value}`], [7, 7, 7, "7"]);
      assert.deepEqual(value, Uint8Array.of(55));
    }
    assert.equal(JSON.parse(JSON.stringify(event)).bytes, "7");
    assert.equal(await cache.getText("n"), "7");
  });
}

test("bytes that are not UTF-8 print without loss", async () => {
  const cache = (await connected(world())).client.cache("snapshot");
  await cache.put("n", Uint8Array.of(255, 1));
  const value = await cache.get("n");
  assert.deepEqual([`${value}`, JSON.stringify(value)], ["255,1", '{"base64":"/wE="}']);
});

test("an unknown option or a wrong type is a TypeError that says what the call takes, and nothing is written", async () => {
  const { client } = await connected(world());
  const cache = client.cache("snapshot");
  const mistakes: [() => unknown, RegExp][] = [
    [() => cache.put("k", "v", wrong({ ttl: 60 })), /no option ttl; it takes signal$/],
    [() => cache.tryPut("k", "v", "absent", wrong({ ttlMs: 60 })), /no option ttlMs/],
    [() => cache.put("k", "v", wrong(60)), /options must be an object/],
    [() => cache.put(wrong(undefined), "v"), /key must be a string/],
    [() => cache.putIf("k", "v", wrong(3)), /condition must be/],
    [() => cache.get("k", wrong({ timeout: 5 })), /no option timeout/],
    [() => cache.watch(wrong({ prefix: "a" })).next(), /no option prefix/],
    [() => client.counter("seq").add("k", 1, wrong({ ttl: 60 })), /it takes .*ttlMs/],
    [() => client.publish("edits", "x", wrong({ delay: 5 })), /no option delay/],
    [() => client.publish("edits", "x", wrong({ ack: "no" })), /ack must be true or false/],
    [() => client.subscribe("edits", wrong({ start: 0 })), /it takes .*from/],
    [() => client.subscribe("edits", wrong({ from: "beginning" })), /from must be/],
    [() => client.read("edits", wrong({ from: 0, limit: 5 })), /it takes .*max/],
    [() => client.offsetForTime("edits", wrong(5)), /at must be a valid Date/],
    [() => new FelixClient(wrong({ host: "gateway", port: 8787, scope: client.scope })), /as url/],
    [() => new SignIn(wrong({ redirect_uri: "/back" })), /it takes .*redirectUri/],
    [() => new GatewaySignIn(wrong({ auth: 1 })), /auth must be a string/],
  ];
  for (const [mistake, message] of mistakes) await assert.rejects(async () => mistake(), { name: "TypeError", message });
  assert.equal(await cache.get("k"), null);
  assert.deepEqual((await client.read("edits", { from: 0 })).records, []);
});

test("an option without a value counts as absent", async () => {
  const counter = (await connected(world())).client.counter("seq");
  assert.equal(await counter.add("k", 1, wrong({ ttl: undefined })), 1);
});

test("tryPut and tryDelete resolve with whether they wrote", async () => {
  const cache = (await connected(world())).client.cache("snapshot");
  assert.deepEqual([await cache.tryPut("k", "a", "absent"), await cache.tryPut("k", "b", "absent")], [true, false]);
  const version = Number((await cache.getVersioned("k")).version);
  assert.deepEqual([await cache.tryDelete("k", version + 1), await cache.tryDelete("k", version)], [false, true]);
});

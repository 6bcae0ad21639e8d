/** Subscriptions whose log is truncated or recreated. */
import assert from "node:assert/strict";
import { test } from "node:test";
import type { Reset } from "@felix/web";
import { UsageError } from "@felix/web";
import { settle } from "@felix/web/fake";
import { connected, take, world } from "./world.js";

for (const { name, cut, told, rest } of [
  { name: "a failover that loses nothing is no reset", cut: 3, told: [], rest: "bcwxyz" },
  { name: "after a truncation reading resumes at the cut", cut: 2, told: [["truncated", 3, 2]], rest: "bwxyz" },
  { name: "a recreated stream is read from its start", cut: null, told: [["recreated", 3, 0]], rest: "wxyz" },
]) {
  test(`${name}, and only queued events that are still in the log are delivered`, async () => {
    const on = world();
    const { client } = await connected(on);
    const stream = on.gateway.room("r1").streams.get("edits");
    assert.ok(stream);
    const append = (letters: string) => [...letters].map((letter) => stream.append(new TextEncoder().encode(letter)));
    const resets: Reset[] = [];
    client.on("reset", (reset) => resets.push(reset));
    append("abc");
    const edits = client.subscribe("edits", { from: "earliest" });
    await settle();
    await take(edits, 1);
    if (cut === null) stream.recreate();
    else stream.truncate(cut);
    append("wxyz");
    await on.clock.advance(1_000);
    edits.close();
    assert.equal((await take(edits, 99)).map((event) => event.text()).join(""), rest);
    assert.deepEqual(resets.map(({ cause, from, at }) => [cause, from, at]), told);
  });
}

test("a damaged position is refused", async () => {
  const { client } = await connected(world());
  for (const position of ["", "undefined", "-1", "1@", "1@2", "99999999999999999999@1.1"]) {
    assert.throws(() => client.subscribe("edits", { position }), UsageError, position);
  }
});

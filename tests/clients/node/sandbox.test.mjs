// `test_node_applications.py` runs it, with variables that name a context which does not exist.
import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { test } from "node:test";
import { ClosedError, connect } from "@felix/node";
import { sandbox } from "@felix/node/testing";

const wanted = { streams: ["orders"], caches: ["stock"] };
let earlier;
const imported = await connect(JSON.parse(process.env.REAL_CLUSTER));

test("a client from before the sandbox fails, and a later one reaches the sandbox", async (t) => {
  const { client } = await sandbox(t, wanted);
  const refused = { code: "outside_sandbox" };
  await assert.rejects(imported.listStreams(), refused);
  await assert.rejects(imported.transact(() => {}), refused);
  await imported.close();
  await (await connect()).cache("stock").put("pens", "7");
  assert.equal(await client.cache("stock").getText("pens"), "7");
  await sandbox(t);
  await assert.rejects(connect(), refused);
});

test("a sandbox serves its client, a child process and felixctl", async (t) => {
  earlier = await sandbox(t, wanted);
  const program = `require("@felix/node").connect().then((client) => client.cache("stock").put("pens", "7"))`;
  execFileSync(process.execPath, ["--eval", program], { env: earlier.env });
  assert.equal(await earlier.client.cache("stock").getText("pens"), "7");
  assert.equal((await earlier.felixctl("cache", "get", "stock", "pens")).trim(), "7");
  assert.equal(await earlier.client.publish("orders", "first"), 0n);
});

test("the next test has the same node, and nothing of the one before", async (t) => {
  const { client, options, felixctl } = await sandbox(t, wanted);
  assert.deepEqual(options.brokers, earlier.options.brokers);
  assert.equal(await client.cache("stock").get("pens"), null);
  assert.equal(await client.publish("orders", "first"), 0n);
  await assert.rejects(earlier.client.publish("orders", "late"), ClosedError);
  assert.deepEqual([...new Set((await felixctl("namespace", "ls")).match(/test-\d+/g))], [options.namespace]);
});

test("a sandbox needs its test", async () => {
  await assert.rejects(sandbox(wanted), { name: "TypeError", message: /test must be/ });
});

// Never runs. tsc checks it against the installed package, as an ES module and as CommonJS.
import { ConflictError, connect, type Job, transactional } from "@felix/node";

export async function use(): Promise<bigint | null> {
  await using client = await connect({ token: async () => "token" });
  for await (const event of client.subscribe("orders", { from: 0n })) event.bytes.slice();
  await client.group("orders", "g").worker(async (job: Job, { signal }) => signal.aborted || job.text()).run();
  await client.worker([[client.group("orders", "g"), (job) => job.text()]], { onFailure: (it) => it.fate }).runUntilEmpty();
  (await client.transact((txn) => txn.getText("c", "k"))) satisfies string | null;
  (await client.cache("c").tryPut("k", "v", "absent", { signal: AbortSignal.timeout(500) })) satisfies boolean;
  const emails = client.queue("emails");
  (await emails.addMany([{ data: 1, expiresMs: 500 }]))[0]?.added satisfies boolean | null | undefined;
  await client.worker([[emails, transactional((txn, job) => txn.cancel(emails.job(job.id)))]]).run();
  (await client.transact(() => 1n, { once: "request" })) satisfies bigint;
  // @ts-expect-error A payload is bytes or text.
  await client.publish("orders", 7);
  return client.commit("orders", "e", "x").catch((error) => (error instanceof ConflictError ? error.currentVersion : null));
}

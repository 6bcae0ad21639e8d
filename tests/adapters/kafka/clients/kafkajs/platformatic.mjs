// Sends 2,000 records from each of two idempotent producers. This client names id 0 when it asks for a producer id.

import { Producer } from "@platformatic/kafka";

// The client needs this, and Node 20 lacks it.
Promise.withResolvers ??= () => {
  const parts = {};
  parts.promise = new Promise((resolve, reject) => Object.assign(parts, { resolve, reject }));
  return parts;
};

const [bootstrap, topic] = process.argv.slice(2);
for (const clientId of ["first", "second"]) {
  const producer = new Producer({ clientId, bootstrapBrokers: [bootstrap], idempotent: true });
  const message = { topic, partition: 0, value: Buffer.from(clientId) };
  await producer.send({ messages: Array.from({ length: 2000 }, () => ({ ...message })) });
  await producer.close();
}

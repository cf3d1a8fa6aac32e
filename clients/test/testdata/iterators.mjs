// Tests what timeouts do to the iterators. The argument is the URL of a node. The process exits only if they are released.

import assert from "node:assert/strict";
import { setTimeout as sleep } from "node:timers/promises";
import { Client } from "../../javascript/src/index.js";

const client = new Client(process.argv[2]);
const mirror = await client.mirror("app.>"), changes = mirror.changes();
await changes.next();
const iterators = [await client.watch("app.>"), changes];

// A wait that has lost a race still gets its event, and the iterator continues.
const waits = iterators.map(iterator => iterator.next());
assert.equal(await Promise.race([...waits, sleep(10, "timeout")]), "timeout");
for (const key of ["app.a", "app.b"]) {
  await client.put(key, "");
  const [event, keys] = await Promise.all(waits);
  assert.deepEqual([event.value.key, keys.value], [key, new Set([key])]);
  waits.splice(0, 2, ...iterators.map(iterator => iterator.next()));
}

// Leaving a loop does not hang on such a wait, but ends it.
for (const iterator of iterators) await iterator.return();
for (const wait of waits) assert.equal((await wait).done, true);
await mirror.close();

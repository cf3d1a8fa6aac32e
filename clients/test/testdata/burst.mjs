// Sends a burst of puts to a fetch that responds only when told to, and counts the requests.
import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { Window } from "../../javascript/src/window.js";
import { Client, Unavailable } from "../../javascript/src/index.js";

const size = 256, maxSize = 2048, count = maxSize + size, sent = [], pending = [];
let now = 0;
performance.now = () => now;
globalThis.fetch = async (url, { method, body }) => {
  if (method === "PUT" && !url.includes("held")) {
    sent.push(Number(Buffer.from(body)));
    await new Promise(resolve => pending.push(resolve));
  }
  return new Response('{"revision":7}', { headers: { ETag: '"7"' } });
};
// As long as the window's timer, so that the two alternate.
const turn = () => new Promise(resolve => setTimeout(resolve, 10));
async function busyTurns(n) {
  while (n-- > 0) {
    now += 100;
    await turn();
  }
}
const range = length => Array.from({ length }, (_, i) => i);
const client = new Client("http://127.0.0.1:1", { timeout: 100_000 });

// Returns the outcome of each put. during runs while the window is full.
async function burst(during) {
  sent.length = 0;
  const reused = Buffer.alloc(4), put = i => client.put(`k${i}`, reused.fill(String(i).padStart(4)));
  const outcomes = Promise.all(range(count).map(i => put(i).catch(error => error)));
  await busyTurns(3);
  assert.equal(sent.length, size, "puts in flight while the event loop is busy");
  await busyTurns(25);
  assert.equal(sent.length, maxSize, "puts in flight while no response arrives");
  await during();
  while (!await Promise.race([outcomes, turn()])) {
    assert.ok(pending.length <= maxSize, `${pending.length} puts are in flight`);
    for (const respond of pending.splice(0)) respond();
  }
  return outcomes;
}

const late = await burst(() => { now += 95_000; });
assert.equal(sent.length, maxSize, "puts were sent just before their timeout");
assert.ok(late.slice(maxSize).every(error => error instanceof Unavailable && /not sent/.test(error.message)));

const outcomes = await burst(async () => {
  await client.get("other");
  await client.batch([{ op: "renew", key: "other", ttl: 1000 }]);
  await (await client.hold("held", "v")).release();

  const controller = new AbortController();
  const aborted = range(20).map(() => client.put("k0", "v", { signal: controller.signal }).catch(reason => reason));
  controller.abort("stop");
  assert.deepEqual(await Promise.all(aborted), Array(20).fill("stop"));
  assert.equal(await client.put("k0", "v", { signal: controller.signal }).catch(reason => reason), "stop");
  assert.deepEqual(getEventListeners(controller.signal, "abort"), []);
});
assert.deepEqual(outcomes, Array(count).fill(7));
assert.deepEqual(sent, range(count));

const window = new Window();
const timeouts = Promise.all(range(size + 1).map(() => window.run(1000, undefined, async timeout => timeout)));
now += 300;
assert.equal((await timeouts).at(-1), 700, "the time that is left after a wait");

const responses = [];
for (let i = 0; i < 2 * maxSize; i++) window.run(100_000, undefined, () => new Promise(resolve => responses.push(resolve)));
for (let i = 0; i < 20; i++) {
  await busyTurns(1);
  assert.equal(responses.length, size, "requests in flight while the process is busy with responses");
  responses.shift()();
}
for (let i = 0; i < 16; i++) await turn();
assert.equal(responses.length, maxSize, "requests in flight while the process is idle");
while (responses.length > 0) {
  for (const respond of responses.splice(0)) respond();
  await turn();
  assert.ok(responses.length < 2 * size, `${responses.length} requests are in flight although responses are prompt again`);
}
console.log("done");

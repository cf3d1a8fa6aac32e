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
const range = length => Array.from({ length }, (_, i) => i);
const client = new Client("http://127.0.0.1:1", { timeout: 100_000 });

// Returns the outcome of each put. during runs while the window is full.
async function burst(during) {
  sent.length = 0;
  const reused = Buffer.alloc(4), put = i => client.put(`k${i}`, reused.fill(String(i).padStart(4)));
  const outcomes = Promise.all(range(count).map(i => put(i).catch(error => error)));
  assert.equal(sent.length, size, "puts in flight at first");
  for (let i = 0; i < 25; i++) await turn();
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

const fitting = Promise.all(range(maxSize).map(i => client.put(`k${i}`, "0")));
await turn();
assert.equal(pending.length, maxSize, "puts in flight of a burst that fits the window");
for (const respond of pending.splice(0)) respond();
await fitting;

const window = new Window();
const timeouts = Promise.all(range(size + 1).map(() => window.run(1000, undefined, async timeout => timeout)));
now += 300;
assert.equal((await timeouts).at(-1), 700, "the time that is left after a wait");

// Starting a request takes 1 ms, and its response 3 ms.
const costly = new Window(), responses = [];
for (let i = 0; i < 30 * maxSize; i++) {
  costly.run(1e9, undefined, () => {
    now += 1;
    return new Promise(resolve => responses.push(resolve));
  });
}
async function respondToAll() {
  now += 3 * responses.length;
  for (const respond of responses.splice(0)) respond();
  await turn();
}
for (const [situation, blocked, responds] of [
  ["other work keeps the process busy", 600, true],
  ["the process is frozen between ticks", 60_000, true],
  ["the process is idle", 0, true],
  ["no response arrives", 25, false],
]) {
  for (let i = 0; i < 5; i++) {
    await respondToAll();
    assert.ok(responses.length < 2 * size, `${responses.length} requests are in flight although responses are prompt again`);
  }
  for (let i = 0; i < 10; i++) {
    await respondToAll();
    assert.equal(responses.length, size, "requests in flight while they keep the process busy");
  }
  for (let i = 0; i < 35; i++) {
    now += blocked;
    if (responds) responses.shift()();
    await turn();
  }
  await turn(); // refills the place of the last response
  assert.equal(responses.length, maxSize, `requests in flight while ${situation}`);
}
console.log("done");

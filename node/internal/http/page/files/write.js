// Writes, each with a deadline in cluster time, so that none takes effect after the page has given it up.

import { ask, json, pause, timeout } from "./ask.js";

const rate = 0.8; // the slowest that the cluster's clock may run relative to the browser's, if each is slewed by 10%
const late = 428; // the attempt was outside its window, and changed nothing
const maxAttempts = 3;

// The deadline of each key whose creation is unconfirmed. Any other write depends on a revision, which the next one ends.
const unconfirmed = new Map();

// write applies a batch whose operations are all conditional, and returns its revision.
export async function write(operations) {
  const settled = Math.max(0, ...operations.map(({ key }) => unconfirmed.get(key) ?? 0));
  while (performance.now() < settled) await pause(settled - performance.now());
  const body = JSON.stringify(operations), id = crypto.getRandomValues(new Uint32Array(3)).join("-");
  let { headers } = await ask("v1/clock").catch(e => {
    if (!e.headers) throw e; // any response will do, because a cluster in an older format has no clock
    return e;
  });
  for (let attempt = 1; ; attempt++) {
    const [era, time] = headers.get("Watch-Clock")?.split(" ") ?? [], deadline = performance.now() + timeout;
    const validity = era ? `${era} ${Number(time) + Math.floor(rate * timeout)} ${era} ${time}` : "ask";
    try {
      return (await json("v1/batch", { method: "POST", body, headers: { "Idempotency-Key": id, "Watch-Window": validity } })).revision;
    } catch (e) {
      if (era && (!e.status || [500, 502, 504].includes(e.status))) {
        for (const { key, if_rev } of operations) if (if_rev === 0) unconfirmed.set(key, deadline);
      }
      if (e.status !== late) throw e;
      if (!e.headers.has("Watch-Clock")) throw new Error("Nothing was changed: a proxy removes the header Watch-Clock. Make it pass that on.");
      if (attempt === maxAttempts) throw new Error("Nothing was changed: the write did not reach the leader in time. Try again.");
      headers = e.headers;
    }
  }
}

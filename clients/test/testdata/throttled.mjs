// Freezes a watch until a line arrives on standard input. After that, every kilobyte takes the given milliseconds to read,
// on a simulated clock. Prints how many changes the watch has yielded when it reconnects.
import { readSync } from "node:fs";
import { setImmediate } from "node:timers/promises";
import { Client } from "../../javascript/src/index.js";

let clock = 0, delay = 1, changes = 0;
performance.now = () => clock;

async function* throttle(reader) {
  for (let chunk; (chunk = (await reader.read()).value);) {
    for (let at = 0; at < chunk.length; at += 1000) {
      clock += delay;
      yield chunk.subarray(at, at + 1000);
    }
  }
}

const { fetch } = globalThis;
globalThis.fetch = async (...args) => {
  if (changes) {
    console.log(changes);
    process.exit();
  }
  const response = await fetch(...args), pieces = throttle(response.body.getReader());
  response.body.getReader = () => ({ read: () => pieces.next() });
  return response;
};

const watch = await new Client(process.argv[2]).watch("app.>");
let next = watch.next();
await setImmediate(); // the watch is now waiting for data
console.log("frozen");
readSync(0, Buffer.alloc(1));
clock += 60_000;
delay = Number(process.argv[3]);
for (; !(await next).done; next = watch.next()) changes++;

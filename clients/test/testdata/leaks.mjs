// Reads lines of URLs and options in JSON. For each, prints all that could be logged of a client and its errors.

import { createInterface } from "node:readline";
import { inspect } from "node:util";
import { Client, Mirror } from "../../javascript/src/index.js";

const describe = value => inspect(value, { depth: null, showHidden: true, getters: true, maxStringLength: null });

async function stale(urls, options) {
  const mirror = await Mirror.open(urls, "app.>", { ...options, wait: false, report: "status" });
  await mirror.wait(0, { timeout: 100 }).catch(() => {});
  const text = describe(mirror) + mirror.stale;
  await mirror.close();
  return text;
}

for await (const line of createInterface({ input: process.stdin })) {
  const [urls, options] = JSON.parse(line);
  options.timeout &&= 1000 * options.timeout;
  const calls = [
    async () => new Client(urls, options),
    async () => new Client(urls, options).put("app.a", ""),
    async () => new Client(urls, options).watch("app.>"),
    async () => new Client(urls, options).get("app.a"),
    async () => Mirror.open(urls, options),
    async () => stale(urls, options),
  ];
  console.log(JSON.stringify(await Promise.all(calls.map(call => call().then(describe, describe)))));
}

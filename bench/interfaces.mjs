// Times a mirror for the benchmark `interfaces`; see interfaces_programs.go.
import { once } from "node:events";
import http from "node:http";
import { createInterface } from "node:readline";

import { Client } from "../clients/javascript/src/index.js";

const [kind, url, prefix, seconds] = process.argv.slice(1);
const client = new Client(url);

const followsChanges = kind.endsWith("-changes"), last = prefix + "last";
/** @type {NodeJS.CpuUsage | undefined} */
let cpuBefore;

/** @returns {void} */
function reportCpu() {
  const { user, system } = process.cpuUsage(cpuBefore);
  console.log(((user + system) / 1e6).toFixed(9));
  cpuBefore = process.cpuUsage();
}

/** @returns {Promise<void>} */
async function mirror() {
  const copy = await client.mirror(prefix + ">");
  if (followsChanges) {
    for await (const keys of copy.changes()) if (!cpuBefore || keys.has(last)) reportCpu();
  }
  copy.close();
}

/** @returns {Promise<void>} */
async function bare() {
  const [response] = await once(http.get(`${url}/v1/watch?initial&match=${prefix}>`), "response");
  const values = new Map();
  const lines = createInterface(response).on("line", (/** @type {string} */ line) => {
    if (!line.startsWith("data: ")) return;
    const event = JSON.parse(line.slice("data: ".length));
    if (event.key) values.set(event.key, event.value);
    else if (!followsChanges) lines.close(); // the initial state has ended
    if (followsChanges && (!event.key || event.key === last)) reportCpu();
  });
  await once(lines, "close");
  response.on("error", () => {}).destroy();
}

const operation = kind.startsWith("bare") ? bare : mirror;
await client.list("none"); // loads the HTTP stack
const began = performance.now();
let calls = 0;
do {
  await operation();
  calls++;
} while (performance.now() - began < Number(seconds) * 1000);
console.log(((performance.now() - began) / calls / 1000).toFixed(9));

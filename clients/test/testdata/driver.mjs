// Executes one command for each line of JSON on standard input. See driver_test.go.

import assert from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { once } from "node:events";
import { createInterface } from "node:readline";
import { Client } from "../../javascript/src/index.js";

let client, mirror, changes, watch, resume;
const accepted = [];
let failures = 0;
const leases = new Map();
const ms = seconds => (seconds === undefined ? undefined : 1000 * seconds);

function openSealed(identity, key, value) {
  if (identity === "keep") return value;
  console.error("opening", key);
  const content = execFileSync("age", ["-d", "-i", identity], { input: Buffer.from(value.split(":")[1], "base64") });
  const end = content.indexOf("\n");
  if (!content.toString("utf8", 0, end).split(" ").includes(key)) throw new Error("it was sealed for another key");
  return content.subarray(end + 1);
}

const commands = {
  connect(urls, { timeout, ...options }) {
    client = new Client(urls, { timeout: ms(timeout), ...options });
  },
  async get(name) {
    const { key, value, type, revision, ttl } = await client.get(name);
    return { key, value, type, revision, ttl: ttl && ttl / 1000 };
  },
  history: async key => (await client.history(key)).map(version => ({ ...version, bytes: undefined })),
  purge: key => client.delete(key, { purge: true }),
  entries: async match => Object.fromEntries((await client.list(match)).map(({ key, value }) => [key, value])),
  put: (key, value, ttl) => client.put(key, value, { ttl: ms(ttl) }),
  typed(key, value, type, how) {
    if (how === "batch") return client.batch([{ op: "put", key, value, type }]);
    return how === "cas" ? client.compareAndSet(key, 0, value, { type, ttl: 600_000 }) : client.put(key, value, { type });
  },
  listed: async match => Object.fromEntries((await client.list(match)).map(({ key, value, type }) => [key, { value, type }])),
  readings: () => Object.fromEntries([...mirror.state()].map(([name, value]) => {
    assert.deepEqual(mirror.get(name), value);
    return [name, { value, type: mirror.typeOf(name) }];
  })),
  keep(key, value, how) {
    if (how === "batch") return client.batch([{ op: "put", key, value, keepTtl: true }]);
    return client.put(key, value, { keepTtl: true, ttl: how === "with a TTL" ? 60_000 : undefined });
  },
  unchanged: (match, since, key, value) => client.batch([{ op: "unchanged", match, since }, { op: "put", key, value }]),
  async interrupt(key, value) {
    const controller = new AbortController();
    process.once("SIGUSR2", () => controller.abort());
    await assert.rejects(client.put(key, value, { signal: controller.signal }), { name: "AbortError" });
  },
  cas: (key, revision, value) => client.compareAndSet(key, revision, value),
  delete: key => client.delete(key),
  clear: match => client.deleteAll(match),
  batch(values, fence) {
    const operations = Object.entries(values).map(([key, value]) => ({ op: value === null ? "delete" : "put", key, value }));
    return client.batch(fence ? [...operations, leases.get(fence).fence()] : operations);
  },
  async watch(match, options) {
    watch = await client.watch(match, options);
  },
  event: async () => ({ ...(await watch.next()).value, bytes: undefined }),
  async previous() {
    const { op, prevValue, prevBytes, prevPurged } = (await watch.next()).value;
    return { op, value: prevValue, hex: prevBytes && Buffer.from(prevBytes).toString("hex"), purged: prevPurged };
  },
  revision: () => watch.revision,
  position: () => watch.position,
  stale: () => watch.stale,
  async mirror(match, { identity, ...options } = {}) {
    if (identity) options.openSealed = async (key, value) => openSealed(identity, key, value);
    mirror = await client.mirror(match, options);
    changes = mirror.changes();
  },
  resume: () => resume(),
  report: (match, report, name, options) => commands.mirror(match, {
    ...options,
    report,
    name,
    async apply(state) {
      for (const [key, value] of state) {
        if (value === "bad") throw new Error(`${state.storedKey(key)} is bad`);
        if (value === "hang") {
          console.error("hanging");
          await new Promise(resolve => (resume = resolve));
        }
      }
      if (failures-- > 0) throw new Error("the database is down");
      accepted.push(Object.fromEntries(state));
    },
  }),
  fail: times => (failures = times),
  async slow(match, options) {
    await commands.mirror(match, { ...options, apply: () => new Promise(resolve => setTimeout(resolve, 50)) });
    return Object.fromEntries(mirror.state());
  },
  applied: () => accepted.at(-1),
  accepted: () => accepted,
  changed: async () => [...(await changes.next()).value].sort(),
  origins: () => Object.fromEntries([...mirror.state()].map(([name]) => [name, `${mirror.storedKey(name)}=${mirror.get(name)}`])),
  encoded: () => Object.fromEntries([...mirror.state()].map(([key]) => [key, Buffer.from(mirror.bytes(key)).toString("base64")])),
  async next() {
    await changes.next();
    return Object.fromEntries(mirror.state());
  },
  peek: () => ({ stale: mirror.stale, values: Object.fromEntries(mirror.state()) }),
  wait: (revision, timeout) => mirror.wait(revision, { timeout: ms(timeout) }),
  close: () => mirror.close(),
  async hold(key, value, ttl) {
    leases.set(key, await client.hold(key, value, { ttl: ms(ttl) }));
  },
  async lock(name, ttl, timeout) {
    const signal = timeout ? AbortSignal.timeout(ms(timeout)) : undefined;
    leases.set(name, await client.lock(name, { ttl: ms(ttl), wait: timeout !== 0, signal }));
    return leases.get(name).key;
  },
  held: name => leases.get(name).held,
  async lost(name) {
    const { signal } = leases.get(name);
    if (!signal.aborted) await once(signal, "abort");
    throw signal.reason;
  },
  release: name => leases.get(name).release(),
};

for await (const line of createInterface({ input: process.stdin })) {
  const [command, ...args] = JSON.parse(line);
  try {
    console.log(JSON.stringify({ result: await commands[command](...args) ?? null }));
  } catch (error) {
    console.log(JSON.stringify({ error: error.name, message: error.message }));
  }
}

// Caches database rows in memory, and drops a row when any process invalidates it. The application supplies `database`.
// "Cache invalidation" in docs/guide/recipes.md explains the design and its limits.

import { Client } from "watchcast";

const client = new Client("http://localhost:8080");
const rows = await client.watch("rows.product.>", { staleEvents: true });
const slots = new Map();
let behind = false;

async function product(id) {
  if (rows.stale || behind) return database.product(id); // invalidations may be missing
  const key = `rows.product.${id}`, slot = slots.get(key) ?? [];
  slots.delete(key);
  slots.set(key, slot); // now the most recently used
  if (slots.size > 10_000) slots.delete(slots.keys().next().value);
  if (!slot.length) slot.push(await database.product(id));
  return slot[0];
}

async function invalidate(id) {
  const key = `rows.product.${id}`;
  slots.delete(key);
  await client.put(key, "", { ttl: 60_000 });
}

async function follow() {
  for await (const { op, key } of rows) {
    if (key) slots.delete(key);
    else if (op === "reset") slots.clear(); // invalidations were lost
    else behind = op === "stale"; // until fresh
  }
}

follow();

// Prints, for each line that it reads, what a mirror has. The line "close" closes the mirror.
// The arguments are the URL of a node, and the milliseconds until the mirror must be complete.

import { createInterface } from "node:readline";
import { Mirror } from "../../javascript/src/index.js";

const mirror = await Mirror.open(process.argv[2], "app.>", { timeout: Number(process.argv[3]) });

async function follow() {
  for await (const _ of mirror.changes());
}

const following = follow();
for await (const line of createInterface({ input: process.stdin })) {
  if (line === "close") mirror.close();
  console.log(`${mirror.get("app.a")} at ${mirror.revision}, ${mirror.stale ? `stale: ${mirror.stale}` : "current"}`);
  if (line === "close") {
    await following;
    console.log("no more changes");
  }
}

// Opens a mirror with a relative cache file, moves to another directory, and closes the mirror after one change.
// The arguments are the URL of a node, and the two directories.

import { Mirror } from "../../javascript/src/index.js";

process.chdir(process.argv[3]);
const mirror = await Mirror.open(process.argv[2], "app.>", { cache: "keys" });
process.chdir(process.argv[4]);
console.log("moved");
for await (const _ of mirror.changes()) {
  if (mirror.get("app.later")) break;
}
await mirror.close();
console.log("done");

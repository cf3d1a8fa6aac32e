// Works for 2 ms on each current value, and prints how many it handled at most in one turn of the event loop.
import { Client } from "../../javascript/src/index.js";

const watch = await new Client(process.argv[2]).watch("app.>", { initial: true });
let handled = 0, most = 0;
(function turn() {
  handled = 0;
  setImmediate(turn);
})();
for await (const { op } of watch) {
  if (op === "synced") break;
  most = Math.max(most, ++handled);
  for (const end = performance.now() + 2; performance.now() < end;);
}
console.log(most);
process.exit();

// Works for 2 ms on each current value, and prints how many it handled at most in one turn of the event loop.
// Only that work advances the clock, because the client would take a pause of the host for another task's work.
import { Client } from "../../javascript/src/index.js";

const watch = await new Client(process.argv[2]).watch("app.>", { initial: true });
let handled = 0, most = 0, now = performance.now();
performance.now = () => now;
(function turn() {
  handled = 0;
  setImmediate(turn);
})();
for await (const { op } of watch) {
  if (op === "synced") break;
  most = Math.max(most, ++handled);
  now += 2;
}
console.log(most);
process.exit();

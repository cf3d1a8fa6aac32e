// Three watches work for 2 ms on each current value, while another task takes 50 ms of each turn of the event loop.
// Prints the number of turns, and the most events in one turn.
import { Client } from "../../javascript/src/index.js";

function work(time) {
  for (const end = performance.now() + time; performance.now() < end;);
}

const client = new Client(process.argv[2]);
const watches = await Promise.all([1, 2, 3].map(() => client.watch("app.>", { initial: true })));
const handled = [];
(function turn() {
  handled.unshift(0);
  work(50);
  setImmediate(turn);
})();
await Promise.all(watches.map(async watch => {
  for await (const { op } of watch) {
    if (op === "synced") break;
    handled[0]++;
    work(2);
  }
}));
console.log(`${handled.length} ${Math.max(...handled)}`);
process.exit();

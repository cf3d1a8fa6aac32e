// Works for 5 ms after each change, without a pause, until app.n is "last". Then it prints how often it has worked.
import { Mirror } from "../../javascript/src/index.js";

const mirror = await Mirror.open(process.argv[2], "app.>");
console.log("ready");
let rounds = 0;
for await (const _ of mirror.changes()) {
  rounds++;
  for (const end = Date.now() + 5; Date.now() < end;);
  if (mirror.get("app.n") === "last") break;
}
console.log(rounds);
process.exit();

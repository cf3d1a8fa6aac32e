// Opens a mirror with a header of its own, which it gives in each way that fetch accepts.
import { Mirror } from "../../javascript/src/index.js";

for (const headers of [{ "X-Program": "options" }, [["X-Program", "options"]], new Headers({ "X-Program": "options" })]) {
  const mirror = await Mirror.open(process.argv[2], "app.>", { headers, token: "secret" });
  mirror.close();
}
console.log("done");

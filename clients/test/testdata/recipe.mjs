// Serves the cache invalidation recipe over HTTP, and prints its port. The arguments are the recipe and a database's URL.
// GET /ID returns a row, and POST /ID invalidates it.

import { createServer } from "node:http";

const [code, database] = process.argv.slice(2);
globalThis.database = { product: async id => (await fetch(`${database}/${id}`)).text() };
const source = code.replace("watchcast", new URL("../../javascript/src/index.js", import.meta.url));
const recipe = await import("data:text/javascript," + encodeURIComponent(source + "export { product, invalidate };"));

const server = createServer(async ({ method, url }, response) => {
  response.end(await (method === "GET" ? recipe.product : recipe.invalidate)(url.slice(1)));
}).listen(0, "127.0.0.1", () => console.log(String(server.address().port)));

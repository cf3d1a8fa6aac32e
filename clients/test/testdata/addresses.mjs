// Reads and mirrors a key at a URL whose host name resolves to three loopback addresses, always in the same order.

import dns from "node:dns";
import { Client } from "../../javascript/src/index.js";

const loopback = [1, 2, 3].map(i => ({ address: `127.0.0.${i}`, family: 4 }));
dns.lookup = (_, { all }, done) => setImmediate(() => (all ? done(null, loopback) : done(null, loopback[0].address, 4)));

const client = new Client(process.argv[2]);
const before = (await client.get("app.a")).value;
const mirror = await new Client(process.argv[2]).mirror("app.>");
await mirror.wait(await client.put("app.a", "2"));
console.log(before, mirror.get("app.a"));
await mirror.close();

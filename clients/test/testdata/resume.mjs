// Resumes a watch at a host name that resolves to three loopback addresses, and prints the first event's op.

import dns from "node:dns";
import { Client } from "../../javascript/src/index.js";

const loopback = [1, 2, 3].map(i => ({ address: `127.0.0.${i}`, family: 4 }));
dns.lookup = (_, { all }, done) => setImmediate(() => (all ? done(null, loopback) : done(null, loopback[0].address, 4)));

for await (const { op } of new Client(process.argv[2]).watch("app.>", { after: process.argv[3] })) {
  console.log(op);
  break;
}

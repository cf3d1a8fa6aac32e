// Sends a request to a name with several addresses, and prints the host of each attempt. The first attempts fail as the
// arguments say: with a timeout, a status or an error code, and the next one reaches the node. A "late" failure uses up
// the request's timeout, and "ok" lets it succeed. Then another request follows.

import dns from "node:dns";
import { fromResponse } from "../../javascript/src/errors.js";
import { Nodes } from "../../javascript/src/nodes.js";

const [, , url, ...faults] = process.argv;
const addresses = ["2001:db8::1", "2001:db8::2", "2001:db8::3", "192.0.2.1", "192.0.2.2", "192.0.2.3"];
await (await fetch(`${url}/healthz`)).text(); // creates the global dispatcher
const real = globalThis[Symbol.for("undici.globalDispatcher.1")];
dns.lookup = (_name, _options, done) => done(null, addresses.map(address => ({ address })));

let clock = 0, fault;
performance.now = () => clock;

const hosts = [];
function dispatch(request, handler) {
  hosts.push(new URL(request.origin).hostname);
  if (!fault || fault.match(/\d/)) return real.dispatch({ ...request, origin: url }, handler);
  if (fault !== "timeout") handler.onError(Object.assign(new Error(fault), { code: fault }));
  return true;
}

const nodes = new Nodes("http://kv.test", { dispatcher: { dispatch } }), send = nodes.send.bind(nodes);
nodes.send = async (node, path, request, attempt) => {
  fault = faults.shift();
  if (fault === "ok") fault = undefined;
  if (fault?.startsWith("late")) [clock, fault] = [clock + 3000, fault.slice(4)];
  const response = await send(node, path, request, fault === "timeout" ? attempt : {}); // others may take any time
  if (!fault) return response;
  throw fromResponse(url, Number(fault), "");
};
const limits = { timeout: 3000, maxSilence: 0, backoff: { fail() {}, remaining: 0 } };
do await nodes.request("/healthz", {}, limits, () => {}).catch(() => {}); while (fault || faults.length);
console.log(hosts.join(" "));
process.exit();

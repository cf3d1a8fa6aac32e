// Runs the driver with a resolver for n1.test, n2.test and so on, which stand for 127.0.0.1, 127.0.0.2 and so on.
// The file in $DNS_FAULT changes its answers; see TestFailoverWithoutDNS.

import dns from "node:dns";
import fs from "node:fs";

const { readFileSync } = fs;
fs.readFileSync = (path, options) => readFileSync(path === "/etc/nsswitch.conf" ? process.env.NSSWITCH : path, options);

dns.lookup = (host, { all }, done) => {
  const address = `127.0.0.${host[1]}`;
  const fault = host === process.env.SILENT_NAME ? "silent" : readFileSync(process.env.DNS_FAULT, "utf8");
  console.error(`looked up ${host}`);
  if (fault === "silent") return;
  const error = fault ? Object.assign(new Error(fault), { code: fault === "removed" ? "ENOTFOUND" : "EAI_AGAIN" }) : null;
  process.nextTick(done, error, all ? [{ address, family: 4 }] : address, 4);
};
import("./driver.mjs");

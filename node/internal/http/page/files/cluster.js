// The state of the node and its cluster, updated every second: rates, members, slow watchers.

import { $, count, json, make, pause, seen, size, span } from "./ask.js";
import { showUsage } from "./census.js";

const points = 60; // seconds in a sparkline
const silent = 3000; // milliseconds without a response after which a member counts as down

const lines = { writes: [], deliveries: [], losses: [] };
let before = null;
let down = [];
let measured = false; // the prefixes were loaded since this view was opened

// rate adds a point to a sparkline, which spans the full width even in the first minute.
function rate(name, value) {
  const line = lines[name];
  line.push(value);
  if (line.length > points) line.shift();
  $(name).textContent = count(Math.round(value));
  const top = Math.max(1, ...line);
  const all = line.length > 1 ? line : [value, value];
  const path = all.map((v, i) => `${(points * i / (all.length - 1)).toFixed(2)},${(19 - 17 * v / top).toFixed(2)}`).join(" ");
  const [area, edge] = $(name + "-line").children;
  area.setAttribute("points", `0,20 ${path} ${points},20`);
  edge.setAttribute("points", path);
  $(name + "-top").textContent = "peak " + count(Math.round(Math.max(...line)));
}

const percentFull = s => Math.floor(100 * s.data.bytes / s.data.limit);

function figures(s) {
  const published = s.published || {};
  const now = {
    at: performance.now(),
    writes: s.revision,
    deliveries: s.events.delivered + (published.events || 0),
    losses: s.events.dropped + s.events.lost + s.slow_clients,
  };
  if (before) {
    const seconds = (now.at - before.at) / 1000;
    if (now.writes - before.writes >= 2 ** 32) before.writes = now.writes; // a recovery has skipped these revisions
    for (const name in lines) rate(name, Math.max(0, now[name] - before[name]) / seconds);
  }
  before = now;
  $("node").textContent = s.id;
  $("cluster-id").textContent = s.cluster ? "cluster " + s.cluster.slice(0, 8) : "";
  document.title = s.id + " – Watchcast";
  $("keys").textContent = count(s.keys);
  const reserved = s.data.reserved ? `, including ${size(s.data.reserved)} reserved for history` : "";
  $("data").textContent = `${size(s.data.bytes)} of ${size(s.data.limit)} (${percentFull(s)}%)${reserved}`;
  $("revision").textContent = s.revision;
  $("clients").textContent = count(s.clients.connected);
  $("watchers").textContent = count(s.events.watchers);
  $("slow").textContent = count(s.slow_clients);
  $("log").textContent = size(s.log.weight);
  $("version").textContent = s.version || "–";
}

const row = (attributes, ...cells) => make("tr", attributes, ...cells.map(cell => make("td", {}, cell)));

function members(m) {
  const newest = Math.max(before ? before.writes : 0, ...m.members.map(n => n.contact ? n.contact.last_index : 0));
  const led = m.members.some(n => n.contact); // only the leader tracks its last contact with the others
  const isDown = n => led && !n.leader && !(n.contact?.ago_ms < silent);
  down = m.members.filter(isDown).map(n => n.id);
  $("members").replaceChildren(...m.members.map(n => row({ "data-state": isDown(n) ? "bad" : n.leader ? "leader" : "good" },
    n.id,
    isDown(n) ? "down" : n.leader ? "leader" : n.voter ? "voter" : "non-voter",
    n.contact ? (n.contact.ago_ms < 1000 ? "now" : span(n.contact.ago_ms) + " ago") : n.leader ? "" : led ? "never" : "",
    n.contact ? count(Math.max(0, newest - n.contact.last_index)) : "",
    n.raft,
  )));
}

/** @type {(e: Error) => void} */
const refuseMembers = e => $("members").replaceChildren(make("tr", {}, make("td", { colspan: 5, class: "refused" }, e.message)));

function health(s) {
  if (!s.leader) return ["bad", "no leader"];
  const role = s.leader === s.id ? "this node is the leader" : "leader is " + s.leader;
  if (!down.length && percentFull(s) >= 80) return ["wait", `${role}, store is ${percentFull(s)}% full`];
  return down.length ? ["wait", `${role}, ${down.join(", ")} ${down.length > 1 ? "are" : "is"} down`] : ["good", role];
}

// A slow watcher has lost changes, or has a large backlog. Finding them costs the node more than its status does, so
// the page polls only every few seconds.
function slow(s) {
  const rows = [
    ...s.watchers.map(w => row({}, w.filter, "in-process or HTTP", count(w.dropped), count(w.pending) + " changes")),
    ...s.clients.map(c => row({}, c.name || "–", "NATS, " + c.address, "", size(c.waiting_bytes))),
  ];
  $("slow-watchers").replaceChildren(...rows);
  $("slow-none").hidden = rows.length > 0;
  permit("watchers", true);
}

/**
 * permit shows or hides the parts of the view that need a permission.
 * @param {"status" | "watchers"} permission
 * @param {boolean} granted
 */
function permit(permission, granted) {
  for (const part of document.querySelectorAll(`[data-needs=${permission}]`)) part.hidden = !granted;
  if (permission === "status") $("restricted").hidden = granted;
}

export async function lookForSlow() {
  for (;;) {
    await seen();
    await json("v1/watchers").then(slow).catch(e => { if (e.status === 403) permit("watchers", false); }); // look reports a lost connection
    await pause(5000);
  }
}

// withoutStatus is for a user who may not see the node's status, but may still see keys, and how much room they take.
async function withoutStatus(e, reached) {
  permit("status", false);
  const user = /^the user "(.+)" has no permission/.exec(e.message)?.[1]; // no other response names the user
  $("user").textContent = user ? "Logged in as " + user : "";
  const open = document.body.dataset.view === "cluster";
  if (open && !measured) showUsage(">");
  measured = open;
  try {
    reached((await json("v1/tree?stale=true&limit=1")).revision);
  } catch { /* the tree says why */ }
  return ["good", "connected"];
}

// look shows the state of the node once a second. It calls reached with the node's revision.
export async function look(reached) {
  for (;;) {
    await seen();
    let state = ["bad", "connection lost, reconnecting"];
    try {
      const s = await json("v1/status", { signal: AbortSignal.timeout(5000) });
      permit("status", true);
      figures(s);
      await json("v1/members?leader", { signal: AbortSignal.timeout(5000) }).catch(() => json("v1/members")).then(members)
        .catch(e => { if (e.status !== 403) throw e; refuseMembers(e); });
      state = health(s);
      reached(s.revision);
    } catch (e) {
      before = null;
      if (e.status === 403) state = await withoutStatus(e, reached);
    }
    $("state").dataset.state = state[0];
    if ($("state").textContent !== state[1]) $("state").textContent = state[1]; // screen readers announce every assignment
    await pause(1000);
  }
}

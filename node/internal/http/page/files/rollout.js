// The Rollout view: which consumers have applied the current keys. It applies the rule of watchcast rollout, and a test
// runs both on the same cases.
//
// The view polls. A browser opens only six connections to a node, which is too few to watch every reported pattern, and
// only a list shows that a report was renewed.

import { $, ask, count, make, pause, seen } from "./ask.js";
import { address } from "./names.js";
import { firstBranch } from "./rights.js";

const maxRows = 200;
const maxReportBytes = 4096, maxName = 63, maxReason = 300, maxShownKey = 80;
const renewalStep = 2; // seconds by which a TTL must grow to count as a renewal
const lastHeardBeforeExpiry = 30250; // milliseconds: the TTL of a report, and a margin for a late expiry
const maxReports = 100000, maxUptime = 1e12;
const statuses = ["failing", "malformed", "unknown", "gone", "behind", "current"];
const invalidDigest = "a digest or its pattern is invalid";

const utf8 = new TextEncoder();

const crcTable = Int32Array.from({ length: 256 }, (_, crc) => {
  for (let bit = 0; bit < 8; bit++) crc = crc >>> 1 ^ (crc & 1 && 0xedb88320);
  return crc;
});

const crc32 = text => ~utf8.encode(text).reduce((crc, byte) => crc >>> 8 ^ crcTable[(crc ^ byte) & 255], -1) >>> 0;

const printable = (text, limit) =>
  [...text].slice(0, limit).join("").replace(/[\n\r\t]/g, " ").replace(/[^\p{L}\p{M}\p{N}\p{P}\p{S}\p{Zs}]/gu, "\ufffd");

const seconds = duration => [...duration.matchAll(/([\d.]+)([^\d.]+)/g)]
  .reduce((sum, [, n, unit]) => sum + n * ({ h: 3600, m: 60, s: 1 }[unit] ?? 0), 0);

// request is ask, with the view's signal and a timeout.
const request = (path, signal, headers) => ask(path, { headers, signal: AbortSignal.any([signal, AbortSignal.timeout(30000)]) });

async function* lines(response) {
  const reader = response.body.pipeThrough(new TextDecoderStream()).getReader();
  try {
    for (let rest = "", chunk; !(chunk = await reader.read()).done;) {
      const complete = (rest + chunk.value).split("\n");
      rest = complete.pop();
      yield* complete;
    }
  } finally {
    reader.cancel().catch(() => { /* the read has thrown the same error */ });
  }
}

// list calls take for each key that matches a pattern, and returns the revision of the list.
async function list(pattern, signal, take) {
  const response = await request("v1/kv?match=" + encodeURIComponent(pattern), signal);
  for await (const line of lines(response)) take(JSON.parse(line));
  return Number(response.headers.get("Watch-Revision"));
}

// readPattern returns the digest of the keys that match a pattern, or the node's rejection.
async function readPattern(pattern, signal) {
  let keys = 0, sum = 0, newest = 0;
  try {
    const revision = await list(pattern, signal, e => {
      keys++;
      sum = sum + crc32(`${e.key} ${e.revision} ${e.time ?? ""}`) >>> 0;
      newest = Math.max(newest, e.revision);
    });
    return { digest: keys + "-" + sum.toString(16).padStart(8, "0"), newest, revision };
  } catch (error) {
    if (error.status === 400 || error.status === 403) return { error };
    throw error;
  }
}

// replay passes the changes of a pattern between two revisions to take. It returns whether the node can show that there were
// no others, and that no backup was restored.
async function replay(from, to, pattern, signal, take) {
  if (from >= to) return true;
  const response = await request("v1/watch?match=" + encodeURIComponent(pattern), signal, { "Last-Event-ID": from });
  for await (const line of lines(response)) {
    if (line === "event: reset" || line === "event: lost") break;
    if (line.startsWith('data: {"op":')) take(JSON.parse(line.slice(6)));
    if (line.startsWith("id: ") && parseInt(line.slice(4)) >= to) return true;
  }
  return false;
}

// lastChange returns the revision of the last put or deletion of a pattern's keys, or Infinity if the node cannot tell.
async function lastChange(pattern, { newest, revision }, signal) {
  let last = newest;
  const known = await replay(newest, revision, pattern, signal, e => {
    if (e.revision <= revision) last = e.revision;
  });
  return known && last || Infinity;
}

function coversReports(pattern, prefix) {
  const fixed = prefix.split(".");
  for (const [i, token] of pattern.split(".").entries()) {
    if (token === ">" || i === fixed.length) return true;
    if (token !== "*" && token !== fixed[i]) break;
  }
  return false;
}

const isObject = value => typeof value === "object" && value !== null && !Array.isArray(value);
const isText = value => typeof value === "string";
const fieldTypes = {
  name: isText,
  state: isText,
  revision: value => Number.isInteger(value) && value >= 0,
  digests: value => isObject(value) && Object.values(value).every(isText),
  reason: isText,
};

// parse returns the report in a list entry, or why it is invalid.
function parse(entry, prefix) {
  const bytes = entry.value === undefined ? atob(entry.base64).length : utf8.encode(entry.value).length;
  if (bytes > maxReportBytes) return { invalid: `the report is larger than ${maxReportBytes} bytes` };
  let r;
  try { r = JSON.parse(entry.value); } catch { /* rejected below */ }
  if (!isObject(r)) return { invalid: "the report is not a JSON object" };
  for (const [field, isValid] of Object.entries(fieldTypes)) {
    if ((r[field] ?? null) !== null && !isValid(r[field])) return { invalid: `the field ${field} has the wrong type` };
  }
  if (!["ok", "failing", "pending"].includes(r.state)) return { invalid: "the state is not ok, failing or pending" };
  if (!r.digests && r.state !== "pending") return { invalid: "the field digests is missing" };
  const digests = Object.entries(r.digests ?? {}).sort(([a], [b]) => a < b ? -1 : 1);
  const isBad = ([pattern, digest]) =>
    !/^(0|[1-9]\d*)-[0-9a-f]{8}$/.test(digest) || !pattern || !pattern.isWellFormed() || coversReports(pattern, prefix);
  if (digests.some(isBad)) return { invalid: invalidDigest };
  const name = printable(r.name ?? "", maxName), reason = printable(r.reason ?? "", maxReason);
  const uptime = Number.isInteger(r.uptime_ms) && r.uptime_ms > 0 && r.uptime_ms <= maxUptime ? r.uptime_ms : 0;
  const process = isText(r.process) ? r.process : "";
  return { name, reason, digests, uptime, process, exited: r.exited === true, state: r.state, revision: r.revision ?? 0 };
}

// place splits a key of the form PREFIX.GROUP.NAME.ID, in which the group may be empty. Other keys have no ID.
function place(key, name, prefix) {
  const tokens = key.slice(prefix.length + 1).split(".");
  if (!name || tokens.at(-2) !== name.replace(/[^\w-]/gu, "-")) return { group: "", id: "" };
  return { group: tokens.slice(0, -2).join("."), id: tokens.at(-1) };
}

const hostOf = c => c.group + " " + (c.report.name ?? "");

// judge returns the status of a consumer, and a detail.
function judge({ report: r, revision, trusted, expired }, patterns) {
  if (r.invalid) return ["malformed", r.invalid];
  if (expired || r.exited && r.state === "ok") return ["gone", "has stopped reporting"];
  if (r.digests.some(([pattern]) => patterns.get(pattern).error?.status === 400)) return ["malformed", invalidDigest];
  if (r.state === "pending") return ["behind", "is starting" + (r.reason && ": " + r.reason)];
  for (const [pattern, digest] of r.digests) {
    const keys = patterns.get(pattern);
    if (keys.error) return ["unknown", printable(`cannot read ${pattern}: ${keys.error.message}`, maxReason)];
    if (keys.digest === digest) continue;
    if (r.exited) return ["gone", `failed at revision ${r.revision}: ${r.reason}`];
    const has = `${r.state === "failing" ? "rejected" : "has"} revision ${r.revision}`;
    if (keys.newest > r.revision) return ["behind", `${has}, needs ${keys.newest}`];
    return ["behind", has + (keys.revision > r.revision ? ", needs a later one" : ", but not the store's keys")];
  }
  if (!trusted) return ["behind", "its report may come from a backup, and has not been renewed yet"];
  if (r.state === "ok") return ["current", ""];
  if (!r.digests.length) return ["failing", "unhealthy: " + r.reason];
  // The report's revision may be too low, because a client misses a deletion from before its start. A change after the
  // report is a key that has come and gone.
  const change = Math.max(...r.digests.map(([pattern]) => patterns.get(pattern).lastChange));
  return ["failing", `revision ${change <= revision ? change : r.revision} rejected: ${r.reason}`];
}

// readFleet reads the reports and then their keys. before is its previous result, if there is one.
//
// A report that has come back with a backup matches the restored keys, although its consumer may have moved on. Unless
// the node can rule out a restore, a report is trusted only once it has been rewritten or renewed.
async function readFleet(prefix, before, signal) {
  const consumers = new Map(), patterns = new Map(), rejected = new Set();
  let oldest = Infinity;
  const revision = await list(prefix + ".>", signal, entry => {
    const report = parse(entry, prefix);
    consumers.set(entry.key, {
      report, revision: entry.revision, ttl: entry.ttl ? seconds(entry.ttl) : NaN, lastHeard: Date.parse(entry.time),
      ...place(entry.key, report.name, prefix),
    });
    for (const [pattern] of report.digests ?? []) {
      patterns.set(pattern, null);
      if (report.state === "failing") rejected.add(pattern);
    }
    oldest = Math.min(oldest, entry.revision);
  });
  const unread = patterns.keys(); // shared by three workers
  await Promise.all([1, 2, 3].map(async () => {
    for (const pattern of unread) {
      const keys = await readPattern(pattern, signal), old = before?.patterns.get(pattern);
      patterns.set(pattern, keys);
      if (keys.error || !rejected.has(pattern)) continue;
      keys.lastChange = old?.digest === keys.digest && old.lastChange || await lastChange(pattern, keys, signal);
    }
  }));
  const latest = [...patterns.values()].reduce((highest, keys) => Math.max(highest, keys.revision ?? 0), revision);
  const from = before?.revision ?? oldest;
  const removals = new Map();
  const continuous = !(before?.revision > revision) && await replay(from, latest, prefix + ".>", signal, e => {
    if (e.op !== "put" && e.revision <= revision) removals.set(e.key, e);
  });
  for (const [key, c] of consumers) {
    const old = continuous && before?.consumers.get(key);
    const same = old && old.revision === c.revision;
    c.trusted = continuous && (!same || old.trusted || c.ttl > old.ttl + renewalStep);
    if (same) c.ttl = Math.min(c.ttl, old.ttl);
  }
  const left = before?.left ?? new Map();
  if (before) keepLost(consumers, before.consumers, removals, left);
  noteStarts(consumers, before?.consumers, left);
  return { consumers, patterns, revision, left };
}

// keepLost adds the earlier consumers whose reports are missing although they were not deleted. The start of each other one
// goes into left. A report that came back with a backup counts too, because its consumer may have died during the restore.
function keepLost(consumers, earlier, removals, left) {
  for (const [key, c] of earlier) {
    const removal = removals.get(key);
    if (consumers.has(key) || c.report.invalid || consumers.size + left.size >= maxReports) continue;
    if (removal?.op === "delete") {
      left.set(hostOf(c), c.started);
      continue;
    }
    if (removal && !c.report.exited) c.lastHeard = Math.max(c.lastHeard, Date.parse(removal.time) - lastHeardBeforeExpiry);
    c.expired = true;
    consumers.set(key, c);
  }
}

// noteStarts sets the time at which each consumer started, or -Infinity if that is unknown. A consumer that was restarted keeps
// its first start, because it replaces only itself.
function noteStarts(consumers, earlier, left) {
  for (const [key, c] of consumers) {
    const old = earlier?.get(key);
    c.started = Math.min(
      c.report.uptime || earlier ? c.lastHeard - (c.report.uptime ?? 0) : -Infinity,
      (old ? old.started : left.get(hostOf(c))) ?? Infinity);
    if (!old) left.delete(hostOf(c));
  }
}

// withoutReplaced omits each lost consumer for which another one of its group started after it was last heard from. Those
// with the same name are paired first.
function withoutReplaced(all) {
  const lost = all.filter(v => v.status === "gone").sort((a, b) => a.c.lastHeard - b.c.lastHeard);
  if (!lost.length) return all;
  const successors = new Set(all.filter(v => v.c.started > lost[0].c.lastHeard).sort((a, b) => a.c.started - b.c.started));
  for (const kind of [hostOf, c => c.group]) {
    const queues = Map.groupBy(lost.filter(v => !v.replaced), v => kind(v.c));
    for (const next of successors) {
      const queue = queues.get(kind(next.c));
      if (!(queue?.[0]?.c.lastHeard < next.c.started)) continue;
      queue.shift().replaced = true;
      successors.delete(next);
    }
  }
  return all.filter(v => !v.replaced);
}

// label names each row after its consumer. Where names are equal it adds the group, the patterns and the ID, as far as needed.
function label(all, prefix) {
  const qualifiers = [c => c.group, c => c.report.digests.map(([pattern]) => pattern).join(" "), c => c.id];
  const refine = (rows, shown, depth) => {
    if (rows.length === 1 && depth > 0 || depth === qualifiers.length) {
      for (const v of rows) v.name += shown.length ? ` (${shown.map(text => printable(text, maxShownKey)).join(", ")})` : "";
      return;
    }
    const parts = Map.groupBy(rows, v => qualifiers[depth](v.c));
    for (const [text, part] of parts) refine(part, text && (parts.size > 1 || depth === 0) ? [...shown, text] : shown, depth + 1);
  };
  for (const [name, rows] of Map.groupBy(all, v => v.name)) {
    if (name && rows.length === 1) continue;
    for (const v of rows) if (!name || !v.c.id) v.name = printable(v.key.slice(prefix.length + 1), maxShownKey);
    if (name) refine(rows.filter(v => v.c.id), [], 0);
  }
}

// verdictsOf returns a row for each consumer, starting with those that need attention.
function verdictsOf({ consumers, patterns }, prefix) {
  const all = withoutReplaced([...consumers].map(([key, c]) => {
    const [status, detail] = judge(c, patterns);
    return { key, c, name: status === "malformed" ? "" : c.report.name, status, detail };
  }));
  label(all, prefix);
  return all.map(({ key, c, name, status, detail }) => ({ key, name, status, detail, process: hostOf(c) + " " + (c.report.process || key) }))
    .sort((a, b) => statuses.indexOf(a.status) - statuses.indexOf(b.status) || (a.name < b.name ? -1 : Number(a.name > b.name)));
}

let verdicts = [], drawn = "", stop = null;

function setText(id, text) {
  if ($(id).textContent !== text) $(id).textContent = text; // a screen reader announces every assignment
}

function draw() {
  // A process with several reports counts once, with its worst status, which comes first.
  const processes = [...Map.groupBy(verdicts, v => v.process).values()].map(([worst]) => worst);
  const counts = statuses.map(status => [status, processes.filter(v => v.status === status).length]).filter(([, n]) => n).reverse();
  const current = processes.filter(v => v.status === "current").length;
  const wanted = $("rollout-find").value.toLowerCase();
  const matching = verdicts.filter(v => `${v.name} ${v.status} ${v.detail}`.toLowerCase().includes(wanted));
  const rows = matching.slice(0, maxRows);
  $("rollout-result").hidden = !verdicts.length;
  setText("rollout-summary", `${count(current)} of ${count(processes.length)} ${current === 1 ? "is" : "are"} current`);
  setText("rollout-more", matching.length > maxRows ? `${count(matching.length - maxRows)} more. Use the filter to find them.` : "");
  const signature = JSON.stringify([counts, rows]);
  if (signature === drawn) return; // keeps the selection and the focus
  drawn = signature;
  $("rollout-counts").replaceChildren(...counts.map(([status, n]) => make("span", { "data-status": status }, `${count(n)} ${status}`)));
  $("rollout-bar").replaceChildren(...counts.map(([status, n]) => {
    const part = make("span", { "data-status": status });
    part.style.flexGrow = n;
    return part;
  }));
  $("rollout-rows").replaceChildren(...rows.map(v => make("tr", {},
    make("td", {}, make("a", { href: address("keys", v.key) }, v.name)),
    make("td", { "data-status": v.status }, v.status),
    make("td", {}, v.detail))));
}

function show(all, note, state = "") {
  verdicts = all;
  draw();
  setText("rollout-note", note);
  $("rollout-note").dataset.state = state;
}

// showRollout keeps the view up to date for a prefix, until it is called again. null only stops it. Without a prefix,
// a user who may not read all of the default one gets the first permitted branch of it.
export async function showRollout(prefix) {
  stop?.abort();
  if (prefix === null) return;
  const { signal } = stop = new AbortController();
  const narrow = !prefix;
  $("rollout-prefix").value = prefix ||= $("rollout-prefix").value || "status";
  if (/[*>]/.test(prefix)) return show([], "Enter a prefix without wildcards, such as status.web.", "bad");
  show([], "Loading…");
  for (let fleet; !signal.aborted;) {
    if (document.hidden) show([], "Loading…");
    await seen();
    const began = performance.now();
    try {
      fleet = await readFleet(prefix, fleet, signal);
      if (signal.aborted) return;
      const none = `There are no reports under ${prefix}. Start sync, run, watch or hold with --report ${prefix}.`;
      show(verdictsOf(fleet, prefix), fleet.consumers.size ? "" : none);
    } catch (error) {
      const guessedWrong = narrow && error.status === 403;
      const branch = guessedWrong && await firstBranch(prefix + ".>");
      if (signal.aborted) return;
      if (branch) return showRollout(branch.slice(0, -2));
      if (guessedWrong) show([], `There are no reports under ${prefix} that you may read. Enter the prefix that your consumers pass to --report.`);
      else show([], error.message, "bad"); // an old "current" would be a claim that we cannot back
    }
    await pause(Math.max(1000, 2 * (performance.now() - began))); // large lists must not keep the node busy
  }
}

$("rollout-find").oninput = draw;
$("rollout-filter").onsubmit = e => {
  e.preventDefault();
  location.hash = address("rollout", $("rollout-prefix").value.trim());
};

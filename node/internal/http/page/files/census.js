// The tables of watchcast clients and watchcast top. Each costs the nodes a scan, so they load only on demand.

import { $, count, json, make, size } from "./ask.js";
import { parents, plain } from "./names.js";
import { permittedBranches } from "./rights.js";

const bytes = n => size(Math.round(n));
const note = (text, state) => make("p", { class: "note", role: "status", "data-state": state }, text);

// table returns a row for each item. columns maps each heading to a function that returns an item's cell.
function table(columns, items) {
  const cells = item => Object.entries(columns).map(([heading, cell]) => make("td", { "data-label": heading }, cell(item)));
  return make("div", { class: "across" }, make("table", {},
    make("thead", {}, make("tr", {}, ...Object.keys(columns).map(heading => make("th", { scope: "col" }, heading)))),
    make("tbody", {}, ...items.map(item => make("tr", { class: item.label && "total" }, ...cells(item))))));
}

const requests = new Map(); // the AbortController of the last request, by the ID of its element

// load fills an element with what render returns, given a signal. A later call for the same element cancels it.
async function load(id, render) {
  requests.get(id)?.abort();
  const request = new AbortController();
  requests.set(id, request);
  $(id).replaceChildren(note("Measuring…"));
  const signal = AbortSignal.any([request.signal, AbortSignal.timeout(60000)]);
  const content = await render(signal).catch(e => [note(e.message, "bad")]);
  if (!request.signal.aborted) $(id).replaceChildren(...content);
}

function watchesOf({ watches, patterns = [] }) {
  const parts = patterns.map(p => p.watches > 1 ? `${p.match} (${count(p.watches)})` : p.match);
  const others = patterns.reduce((rest, p) => rest - p.watches, watches);
  if (others) parts.push(count(others) + " more");
  return parts.join(", ") || "–";
}

const clientColumns = {
  Name: c => c.name ?? c.library ?? "–",
  Node: c => c.node,
  Via: c => c.via,
  Address: c => c.hosts > 1 ? count(c.hosts) + " hosts" : c.address ?? "–",
  User: c => c.user ?? "–",
  Connections: c => count(c.connections),
  "Requests/s": c => c.requests_per_second.toFixed(1),
  "In/s": c => bytes(c.bytes_in_per_second),
  "Out/s": c => bytes(c.bytes_out_per_second),
  Backlog: c => c.waiting_changes ? count(c.waiting_changes) + " changes" : size(c.waiting_bytes),
  Watches: watchesOf,
};

const renderClients = ({ clients, omitted, missing = [], undercounted = [] }) => [
  ...missing.map(m => note(`Clients of ${m.node} may be missing: ${m.reason}.`, "bad")),
  ...undercounted.map(node => note(`The rates of short connections are too low, because more closed than ${node} remembers.`)),
  clients.length || missing.length ? table(clientColumns, clients) : note("No connected client watches this key."),
  omitted ? note(`And ${count(omitted)} more; watchcast clients --json lists all.`) : "",
];

/** @type {(id: string, query: string) => Promise<void>} */
const showClients = (id, query) => load(id, signal => json("v1/clients?" + query, { signal }).then(renderClients));

// showWatchers opens the dialog with the watchers of a key, which is in subject form.
export function showWatchers(key) {
  $("watching-key").textContent = plain(key);
  $("watching").showModal();
  showClients("watching-list", String(new URLSearchParams({ group: true, match: key })));
}

const opener = (match, text) => Object.assign(make("button", { type: "button", class: "quiet" }, text), { onclick: () => showUsage(match) });

const usageColumns = {
  Prefix: b => b.label ?? (b.match.endsWith(">") ? opener(b.match, b.match) : b.match),
  Keys: b => count(b.keys),
  Size: b => size(b.bytes),
  "Changes/s": b => b.changes_per_second.toFixed(2),
  "Written/s": b => bytes(b.bytes_written_per_second),
};

const quotaColumns = {
  "Quota of": q => q.prefix,
  Used: q => size(q.bytes),
  Limit: q => size(q.limit),
  Full: q => Math.floor(100 * q.bytes / q.limit) + "%",
};

/** @type {(rows: object[], quotas: object[], seconds: number) => (Element | string)[]} */
const usageTables = (rows, quotas, seconds) => [
  table(usageColumns, rows),
  note(`Rates are averages over the last ${seconds.toFixed(1)} s.`),
  quotas.length ? table(quotaColumns, quotas) : "",
];

function renderUsage({ branches, total, omitted, seconds, quotas = [] }) {
  const label = `Total of ${total.match}` + (omitted ? `, with ${count(omitted)} more` : "");
  return [
    total.match === ">" ? "" : opener(parents(total.match).at(-1) ?? ">", "Up one level"),
    ...usageTables([...branches, { ...total, label }], quotas, seconds),
  ];
}

/** @type {(match: string, signal: AbortSignal) => Promise<object>} */
const usageOf = (match, signal) => json("v1/usage?" + new URLSearchParams({ match }), { signal });

/**
 * renderPermitted lists the user's own prefixes under a pattern that the user may not measure as a whole.
 * @param {string} match
 * @param {AbortSignal} signal
 * @returns {Promise<(Element | string)[]>}
 */
async function renderPermitted(match, signal) {
  const all = [];
  for await (const branch of permittedBranches(match)) {
    await usageOf(branch, signal).then(usage => all.push(usage), e => { if (e.status !== 403) throw e; }); // it also needs since
  }
  if (!all.length) return [note("There are no keys that you may measure.")];
  return usageTables(all.map(usage => usage.total), all.flatMap(usage => usage.quotas ?? []), all[0].seconds);
}

/** @type {(match: string) => Promise<void>} */
export const showUsage = match => load("usage-list", signal => usageOf(match, signal).then(renderUsage, e => {
  if (e.status !== 403) throw e;
  return renderPermitted(match, signal);
}));

$("measure-clients").onclick = () => showClients("clients-list", "group");
$("measure-usage").onclick = () => showUsage(">");
$("watching-close").onclick = () => $("watching").close();

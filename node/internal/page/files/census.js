// The tables of watchcast clients and watchcast top. Each costs the nodes a scan, so they load only on a click.

import { $, count, json, make, size } from "./ask.js";
import { parents, plain } from "./names.js";

const bytes = n => size(Math.round(n));
const note = (text, state) => make("p", { class: "note", role: "status", "data-state": state }, text);

// table returns a row for each item. columns maps each heading to a function that returns an item's cell.
function table(columns, items) {
  const cells = item => Object.entries(columns).map(([heading, cell]) => make("td", { "data-label": heading }, cell(item)));
  return make("div", { class: "across" }, make("table", {},
    make("thead", {}, make("tr", {}, ...Object.keys(columns).map(heading => make("th", { scope: "col" }, heading)))),
    make("tbody", {}, ...items.map(item => make("tr", {}, ...cells(item))))));
}

const requests = new Map(); // the AbortController of the last request, by the ID of its element

// load fills an element with a rendered response. A later call for the same element cancels it.
async function load(id, path, render) {
  requests.get(id)?.abort();
  const request = new AbortController();
  requests.set(id, request);
  $(id).replaceChildren(note("Measuring…"));
  const signal = AbortSignal.any([request.signal, AbortSignal.timeout(60000)]);
  const content = await json(path, { signal }).then(render).catch(e => [note(e.message, "bad")]);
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

// showWatchers opens the dialog with the watchers of a key, which is in subject form.
export function showWatchers(key) {
  $("watching-key").textContent = plain(key);
  $("watching").showModal();
  load("watching-list", "v1/clients?" + new URLSearchParams({ group: true, match: key }), renderClients);
}

const opener = (match, text) => Object.assign(make("button", { type: "button", class: "quiet" }, text), { onclick: () => showUsage(match) });

function renderUsage({ branches, total, omitted, seconds }) {
  const totalLabel = `Total of ${total.match}` + (omitted ? `, with ${count(omitted)} more` : "");
  const columns = {
    Prefix: b => b === total ? totalLabel : b.match.endsWith(">") ? opener(b.match, b.match) : b.match,
    Keys: b => count(b.keys),
    Size: b => size(b.bytes),
    "Changes/s": b => b.changes_per_second.toFixed(2),
    "Written/s": b => bytes(b.bytes_written_per_second),
  };
  return [
    total.match === ">" ? "" : opener(parents(total.match).at(-1) ?? ">", "Up one level"),
    table(columns, [...branches, total]),
    note(`Rates are averages over the last ${seconds.toFixed(1)} s.`),
  ];
}

const showUsage = match => load("usage-list", "v1/usage?" + new URLSearchParams({ match }), renderUsage);

$("measure-clients").onclick = () => load("clients-list", "v1/clients?group", renderClients);
$("measure-usage").onclick = () => showUsage(">");
$("watching-close").onclick = () => $("watching").close();

// The key tree, split at dots. The page loads only the open branches, a few hundred entries at a time, so it stays fast
// with a million keys.

import { $, ask, count, icon, json, make, pause, unlessSealed } from "./ask.js";
import { addressOf, parents, plain } from "./names.js";

const step = 200; // entries of a branch that are added at a time
const most = 1000; // entries in a response
const small = 25; // keys in a tree that starts out expanded
const everything = ">";

const branches = new Map(); // the node's responses, by pattern: entries, keys, revision, next
const open = new Set([everything]);
const rows = new Map(); // elements by id, so that a redraw keeps the focus and scroll position
let selected = ""; // id of an entry: its key or its pattern
let loaded = false; // the first response has arrived
let found = null; // result of a search

const idOf = entry => entry.key ?? entry.match;

async function load(match, want) {
  const branch = { entries: [], next: "" };
  do {
    const limit = Math.min(most, want - branch.entries.length);
    const part = await json("v1/tree?" + new URLSearchParams({ stale: true, match, limit, ...branch.next && { after: branch.next } }));
    branch.entries.push(...part.entries);
    Object.assign(branch, { keys: part.keys, revision: part.revision, next: part.next ?? "" });
  } while (branch.next && branch.entries.length < want);
  branches.set(match, branch);
  if (loaded) return;
  loaded = true;
  if (branch.keys <= small) await unfoldAll(match);
}

// ---- Rows.

// name renders a part of a key. It marks leading or trailing spaces, which would be invisible.
function name(text, find) {
  const span = make("span", { class: /^\s|\s$/.test(text) ? "name blank" : "name" });
  const at = find ? text.toLowerCase().indexOf(find.toLowerCase()) : -1;
  if (at < 0) span.append(text);
  else span.append(text.slice(0, at), make("mark", {}, text.slice(at, at + find.length)), text.slice(at + find.length));
  return span;
}

function row(entry, depth, text, find) {
  const id = idOf(entry);
  let link = rows.get(id);
  if (!link) {
    link = make("a", { role: "treeitem", tabindex: "-1" });
    link.entry = entry;
    rows.set(id, link);
  }
  const looks = JSON.stringify([entry, depth, text, find, open.has(id)]);
  if (link.looks !== looks) {
    link.looks = looks;
    link.entry = entry;
    link.href = addressOf(entry);
    link.title = plain(id);
    link.setAttribute("aria-level", depth);
    link.style.setProperty("--depth", depth - 1);
    if (entry.match) {
      link.setAttribute("aria-expanded", open.has(id));
      link.replaceChildren(icon("open"), name(text), make("span", { class: "count" }, count(entry.keys)));
    } else {
      link.replaceChildren(icon("key"), name(text, find), make("span", { class: "preview" }, unlessSealed(entry.preview) ?? (entry.size ? "binary" : "")));
    }
  }
  link.setAttribute("aria-selected", id === selected);
  return link;
}

function moreRow(match, depth) {
  const id = "more " + match;
  let more = rows.get(id);
  if (!more) {
    more = make("a", { role: "treeitem", tabindex: "-1", href: "#", class: "more" }, "Show more");
    more.onclick = async e => {
      e.preventDefault();
      await load(match, branches.get(match).entries.length + step).catch(say);
      draw();
    };
    rows.set(id, more);
  }
  more.setAttribute("aria-level", depth);
  more.style.setProperty("--depth", depth - 1);
  return more;
}

function* visible(match, depth) {
  const branch = branches.get(match);
  if (!branch) return;
  const above = match.length - 1;
  for (const entry of branch.entries) {
    yield row(entry, depth, plain(idOf(entry).slice(above).replace(/\.>$/, "")));
    if (entry.match && open.has(entry.match)) yield* visible(entry.match, depth + 1);
  }
  if (branch.next) yield moreRow(match, depth);
}

function draw() {
  const focused = document.activeElement;
  const all = found ? found.entries.map(e => row(e, 1, plain(e.key), found.text)) : [...visible(everything, 1)];
  const tree = $("tree");
  all.forEach((link, i) => { if (tree.children[i] !== link) tree.insertBefore(link, tree.children[i] ?? null); });
  while (tree.children.length > all.length) tree.lastChild.remove();
  for (const [id, link] of rows) if (!link.isConnected) rows.delete(id);
  if (tree.contains(focused)) focused.focus(); // it may have been moved
  const stop = tree.querySelector("[tabindex='0']");
  if (!stop && all.length) (all.find(link => link.ariaSelected === "true") ?? all[0]).tabIndex = 0;
  tell();
}

const say = e => { $("found").textContent = e.message; $("found").dataset.state = "bad"; };

function tell() {
  const keys = branches.get(everything)?.keys;
  let text = keys === undefined ? "" : keys ? count(keys) + (keys === 1 ? " key" : " keys") : "No keys yet. Create the first one.";
  if (found) {
    const n = found.entries.length;
    text = `${count(n)}${found.next ? "+" : ""} ${n === 1 ? "key contains" : "keys contain"} “${found.text}”`;
    if (found.busy) text = n ? text + ", searching…" : "Searching…";
  }
  delete $("found").dataset.state;
  $("found").ariaLive = found ? "polite" : "off"; // do not announce every change of the key count
  if ($("found").textContent !== text) $("found").textContent = text; // screen readers announce every assignment
}

// ---- Opening and refreshing.

async function unfold(match) {
  open.add(match);
  if (!branches.has(match)) await load(match, step);
}

async function unfoldAll(match) {
  await unfold(match);
  await Promise.all(branches.get(match).entries.filter(e => e.match).map(e => unfoldAll(e.match)));
}

// select marks a key or branch.
export function select(form) {
  selected = form;
  draw();
}

// reveal opens the branches above a key or branch, and selects it.
export async function reveal(form) {
  selected = form;
  try {
    for (const match of [everything, ...parents(form), ...form.endsWith(".>") ? [form] : []]) await unfold(match);
  } catch (e) { say(e); return; }
  draw();
  if (form) rows.get(form)?.scrollIntoView({ block: "nearest" });
}

let refreshing = false;
let newest = 0; // revision

// refresh reloads the open branches that are older than a revision, which the node may not have reached yet.
export async function refresh(revision) {
  if (refreshing) return;
  refreshing = true;
  if (revision < newest) branches.clear(); // the node's state was replaced
  newest = revision;
  try {
    for (const match of [...open]) {
      if (match !== everything && !shown(match)) { branches.delete(match); open.delete(match); continue; }
      for (let tries = 0; !(branches.get(match)?.revision >= revision) && tries < 5; tries++) {
        if (tries) await pause(50);
        await load(match, Math.max(step, branches.get(match)?.entries.length ?? 0));
      }
    }
    draw();
  } catch { /* the header reports connection problems */ } finally { refreshing = false; }
}

// shown reports whether a branch still has keys, and all its parents are open.
function shown(match) {
  const above = parents(match.slice(0, -2)).at(-1) ?? everything;
  return open.has(above) && branches.get(above)?.entries.some(e => e.match === match);
}

async function toggle(match) {
  if (open.has(match)) open.delete(match);
  else try { await unfold(match); } catch (e) { say(e); return; }
  draw();
}

// ---- Search. Each request searches a limited number of keys, so the page continues until it has enough matches.

let searching = null;

async function search(text) {
  searching?.abort();
  if (!text) {
    found = null;
    draw();
    rows.get(selected)?.scrollIntoView({ block: "nearest" });
    return;
  }
  const mine = searching = new AbortController();
  const result = { text, entries: [], next: "", busy: true };
  try {
    do {
      const answer = await ask("v1/tree?" + new URLSearchParams({ stale: true, find: text, limit: step - result.entries.length, ...result.next && { after: result.next } }),
        { signal: mine.signal });
      const part = await answer.json();
      result.entries.push(...part.entries);
      result.next = part.next ?? "";
      result.busy = Boolean(result.next) && result.entries.length < step;
      found = result;
      draw();
    } while (result.busy);
  } catch (e) {
    if (!mine.signal.aborted) say(e);
  }
}

let typed;
$("find").oninput = () => {
  clearTimeout(typed);
  typed = setTimeout(() => search($("find").value), 120);
};

// ---- Keyboard navigation, as in a desktop tree view.

function to(link) {
  if (!link) return;
  $("tree").querySelector("[tabindex='0']")?.setAttribute("tabindex", "-1");
  link.tabIndex = 0;
  link.focus();
}

const steps = {
  ArrowDown: link => to(link.nextElementSibling),
  ArrowUp: link => link.previousElementSibling ? to(link.previousElementSibling) : $("find").focus(),
  Home: () => to($("tree").firstElementChild),
  End: () => to($("tree").lastElementChild),
  ArrowRight: link => link.ariaExpanded === "true" ? to(link.nextElementSibling) : link.ariaExpanded && toggle(link.entry.match),
  ArrowLeft(link) {
    if (link.ariaExpanded === "true") { toggle(link.entry.match); return; }
    let above = link;
    while (above && above.ariaLevel >= link.ariaLevel) above = above.previousElementSibling;
    to(above);
  },
  " ": link => link.click(),
};

$("tree").onkeydown = e => {
  const link = e.target.closest("[role=treeitem]");
  if (!link || !steps[e.key] || e.ctrlKey || e.metaKey || e.altKey) return;
  e.preventDefault();
  steps[e.key](link);
};
$("find").onkeydown = e => {
  if (e.key === "ArrowDown" || e.key === "Enter") { e.preventDefault(); to($("tree").firstElementChild); }
  if (e.key === "Escape") { $("find").value = ""; search(""); }
};
$("tree").onclick = e => {
  const link = e.target.closest("[role=treeitem]");
  if (!link?.entry || e.ctrlKey || e.metaKey || e.shiftKey) return;
  to(link);
  if (!link.entry.match) return; // the link opens the key
  e.preventDefault();
  toggle(link.entry.match);
  $("tree").dispatchEvent(new CustomEvent("branch", { detail: link.entry.match }));
};

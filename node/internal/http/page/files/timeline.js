// The History view: the recent changes under a pattern, grouped by revision.

import { $, count, json, make } from "./ask.js";
import { textOf } from "./bytes.js";
import { diffLine, needsSummary, summary, withoutSummary } from "./diff.js";
import { address, isUnwantedRecord, plain } from "./names.js";
import { revertTo, versionAt } from "./revert.js";
import { firstBranch, rightsFor } from "./rights.js";
import { formChanges, formOf } from "./types.js";

const pageRevisions = 20; // added by each click on "Show older"
const shownChanges = 10; // of each revision
const shownCharacters = 160; // of an old value
const parallel = 4; // requests for values; the browser's other two connections stay free for the watch and the status

let current = null; // { pattern, revisions, before, more, floor, gaps, writable }

function note(text, state = "") {
  $("timeline-note").textContent = text;
  $("timeline-note").dataset.state = state;
}

// load adds the next revisions to a timeline. That takes several pages if they are large.
async function load(timeline) {
  const { revisions } = timeline, wanted = revisions.length + pageRevisions;
  const isShown = ({ key }) => !isUnwantedRecord(timeline.pattern, key);
  while (timeline.more && revisions.length < wanted) {
    const { before } = timeline;
    const query = { match: timeline.pattern, limit: wanted - revisions.length, ...before && { before } };
    const page = await json("v1/history?" + new URLSearchParams(query));
    timeline.floor = page.floor;
    timeline.more = page.more;
    for (const gap of page.gaps) timeline.gaps.set(gap.key, gap.before);
    for (const r of page.revisions) {
      const all = r.changes.filter(isShown), changes = all.slice(0, shownChanges).map(change => ({ ...change, revision: r.revision }));
      if (all.length) revisions.push({ ...r, changes, total: all.length });
      timeline.before = r.revision;
    }
  }
}

// difference returns elements that show what a change did to an existing key.
async function difference(change, before) {
  const old = textOf(before.bytes), removed = diffLine(["-", withoutSummary(old?.slice(0, shownCharacters), before.bytes.length)]);
  if (change.op !== "put") return [removed];
  const value = withoutSummary(change.preview, change.size);
  const text = needsSummary(change.preview, change.size) ? textOf((await versionAt(change.key, change.revision)).bytes) : change.preview;
  let lines = [removed, diffLine(["+", value])];
  if (old && text) lines = summary(old, text) ?? [value];
  return [...lines, ...formChanges(before, formOf(change)).map(diffLine)];
}

// compare adds the old value to a change. A page of the history holds only the start of each new value, so this reads the
// versions, and the user's permission to do so applies.
async function compare(change) {
  let remark = "new";
  try {
    const before = await versionAt(change.key, change.revision - 1);
    if (before.bytes) return change.cell.replaceChildren(...await difference(change, before));
  } catch (e) {
    remark = { 403: "you may not read its versions", 410: "the previous version is gone" }[e.status];
  }
  if (change.op === "put") change.cell.textContent = withoutSummary(change.preview, change.size, remark);
}

function compareAll(timeline) {
  const pending = timeline.revisions.flatMap(r => r.changes).filter(({ op }) => op === "put" || op === "delete").values();
  const work = async () => {
    for (const change of pending) { // all workers share one iterator
      if (timeline !== current) return;
      change.compared ??= compare(change);
      await change.compared;
    }
  };
  for (let i = 0; i < parallel; i++) work();
}

function changeRow(change) {
  change.cell ??= make("span", { class: "value" }, change.op === "put" ? withoutSummary(change.preview, change.size) : "");
  return make("li", { "data-op": change.op },
    make("span", { class: "op" }, change.op),
    make("a", { href: address("keys", change.key), title: plain(change.key) }, plain(change.key)),
    change.cell);
}

// actions returns the buttons that undo a revision, alone or with all later ones.
function actions(timeline, r) {
  const button = (text, attributes, through) => {
    const element = make("button", { type: "button", ...attributes }, text);
    element.onclick = async () => {
      const result = await revertTo(timeline.pattern, r.revision - 1, through);
      if (result) await showTimeline(timeline.pattern, result);
    };
    return element;
  };
  return [
    button("Undo", { class: "undo", title: "Undo only this revision, and keep later changes" }, r.revision),
    button("Revert to before this", { class: "revert", title: "Also undo all later changes to these keys", ...r.no_undo && { disabled: "", title: "A needed version is gone" } }),
  ];
}

function card(timeline, r) {
  const facts = [r.time && new Date(r.time).toLocaleString("en-GB"), r.author && r.author + (r.verified ? " (verified)" : "")];
  const rest = r.total - r.changes.length;
  return make("article", {},
    make("div", { class: "bar" },
      make("p", {}, make("b", {}, "Revision " + r.revision), " ", make("span", { class: "note" }, facts.filter(Boolean).join(" · "))),
      ...timeline.writable ? actions(timeline, r) : []),
    ...r.message ? [make("p", { class: "message" }, r.message)] : [],
    make("ul", {}, ...r.changes.map(changeRow)),
    ...rest ? [make("p", { class: "note" }, `and ${count(rest)} more`)] : []);
}

function draw(timeline) {
  const { revisions, more, floor } = timeline;
  const gap = text => make("p", { class: "gap" }, text);
  const entries = revisions.map(r => ({ position: r.revision, element: card(timeline, r) }));
  const oldest = revisions.at(-1)?.revision;
  for (const [key, before] of timeline.gaps) {
    if (before >= oldest) entries.push({ position: before - 0.5, element: gap(`Changes to ${plain(key)} before revision ${before} are missing.`) });
  }
  if (floor >= oldest) entries.push({ position: floor + 0.5, element: gap(`Changes up to revision ${floor} may be missing.`) });
  $("timeline").replaceChildren(...entries.sort((a, b) => b.position - a.position).map(entry => entry.element));
  $("older").hidden = !more;
  note(revisions.length ? "" : "The history holds no changes to these keys.");
  compareAll(timeline);
}

// showTimeline lists the history of a pattern, below the result of a revert if there is one. With narrow, a user who may
// not read the whole pattern gets the first permitted branch of it.
export async function showTimeline(pattern, result, narrow) {
  const timeline = current = { pattern, revisions: [], more: true, gaps: new Map() };
  $("timeline-match").value = pattern;
  $("timeline").replaceChildren();
  $("older").hidden = true;
  note("Loading…");
  try {
    const [may] = await Promise.all([rightsFor(pattern), load(timeline)]);
    timeline.writable = may.put || may.delete;
    if (timeline === current) draw(timeline);
  } catch (e) {
    const branch = e.status === 403 && narrow && await firstBranch(pattern);
    if (timeline !== current) return;
    if (branch) return showTimeline(branch, result, true);
    if (e.status === 403 && narrow) note(`Enter a pattern: ${e.message}.`);
    else note(e.message, "bad");
  }
  if (result && timeline === current) note(result.text, result.state);
}

$("older").onclick = async () => {
  const timeline = current;
  $("older").hidden = true;
  const error = await load(timeline).catch(e => e);
  if (timeline !== current) return;
  draw(timeline);
  if (error) note(error.message, "bad");
};

$("timeline-filter").onsubmit = e => {
  e.preventDefault();
  const pattern = ($("timeline-match").value || ">").replace(/\.$/, ".>");
  history.pushState(null, "", address("history", pattern));
  showTimeline(pattern);
};

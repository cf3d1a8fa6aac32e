// The History view: the recent changes under a pattern, grouped by revision.

import { $, count, json, make, valueText } from "./ask.js";
import { address, plain } from "./names.js";
import { revertTo } from "./revert.js";
import { firstBranch, rightsFor } from "./rights.js";

const pageWrites = 20; // added by each click on "Show older"
const maxPages = 50; // requested for one click, however many batches a write has
const shownChanges = 10; // of each write
const fullBatch = 128; // changes
const batchGap = 2000; // longest pause between two batches of one write, in milliseconds

let current = null; // { pattern, writes, before, more, floor, writable }

function note(text, state = "") {
  $("timeline-note").textContent = text;
  $("timeline-note").dataset.state = state;
}

// A write is one revision, or the consecutive batches of a large import, of which only the last is not full.
function continues(write, earlier) {
  return earlier.changes.length === fullBatch && earlier.author === write.author && Date.parse(write.time) - Date.parse(earlier.time) < batchGap;
}

// load adds the next writes to a timeline.
async function load(timeline) {
  const { writes } = timeline, wanted = writes.length + pageWrites;
  for (let pages = 0; timeline.more && pages < maxPages; pages++) {
    const query = { match: timeline.pattern, limit: pages ? 1000 : pageWrites + 1, ...timeline.before && { before: timeline.before } };
    const page = await json("v1/history?" + new URLSearchParams(query));
    timeline.floor = page.floor;
    for (const r of page.revisions) {
      if (!writes.length || !continues(writes.at(-1), r)) {
        if (writes.length === wanted) return;
        writes.push({ ...r, changes: [], total: 0 });
      }
      const write = writes.at(-1);
      write.first = timeline.before = r.revision;
      write.time = r.time;
      write.total += r.changes.length;
      write.changes = [...r.changes, ...write.changes].slice(0, shownChanges);
    }
    timeline.more = page.more;
  }
}

function changeRow(change) {
  return make("li", { "data-op": change.op },
    make("span", { class: "op" }, change.op),
    make("a", { href: address("keys", change.key), title: plain(change.key) }, plain(change.key)),
    make("span", { class: "value" }, change.op === "put" ? valueText(change.preview, change.size) : ""));
}

function card(timeline, write) {
  const title = write.first === write.revision ? "Revision " + write.revision : `Revisions ${write.first} to ${write.revision}`;
  const facts = [write.time && new Date(write.time).toLocaleString("en-GB"), write.author && write.author + (write.verified ? " (verified)" : "")];
  const button = make("button", { type: "button" }, "Revert to before this");
  button.onclick = async () => {
    const result = await revertTo(timeline.pattern, write.first - 1);
    if (result) await showTimeline(timeline.pattern, result);
  };
  const rest = write.total - write.changes.length;
  return make("article", {},
    make("div", { class: "bar" },
      make("p", {}, make("b", {}, title), " ", make("span", { class: "note" }, facts.filter(Boolean).join(" · "))),
      ...timeline.writable ? [button] : []),
    make("ul", {}, ...write.changes.map(changeRow)),
    ...rest ? [make("p", { class: "note" }, `and ${count(rest)} more`)] : []);
}

function draw(timeline) {
  const { writes, more, floor } = timeline;
  $("timeline").replaceChildren(...writes.map(write => card(timeline, write)));
  $("older").hidden = !more;
  if (!writes.length) note("The history holds no changes to these keys.");
  else note(!more && writes.at(-1).first <= floor ? `Changes up to revision ${floor} may be missing.` : "");
}

// showTimeline lists the history of a pattern, below the result of a revert if there is one. With narrow, a user who may
// not read the whole pattern gets the first permitted branch of it.
export async function showTimeline(pattern, result, narrow) {
  const timeline = current = { pattern, writes: [], more: true };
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
    note(e.message, "bad");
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

// The live feed of changes. They may arrive faster than anyone can read, so the page keeps only the newest ones, and
// renders them a few times per second.

import { $, ask, count, make, pause, seen, unlessSealed } from "./ask.js";
import { address, plain } from "./names.js";
import { firstBranch } from "./rights.js";

const shown = 200; // rows
const longest = 300; // characters of a value
const mostPresent = 4 << 20; // bytes to read from the list of current values

let stop = null, waiting = [], skipped = 0, paused = false, drawing = false, pattern = "";
let notice = {}; // { text, bad }, shown before the number of skipped rows
let incomplete = false; // some changes never arrived, so that number is too low

function row(c) {
  const key = make("a", { href: address("keys", c.key), title: plain(c.key) }, plain(c.key));
  const time = c.time ? new Date(c.time) : null;
  const value = c.value !== undefined ? unlessSealed(c.value).slice(0, longest) : c.base64 ? "binary" : "";
  return make("tr", { "data-op": c.op },
    make("td", { class: "time", title: time?.toLocaleString("en-GB") ?? "" }, time?.toLocaleTimeString("en-GB") ?? ""),
    make("td", { class: "op" }, c.op === "present" ? "present" : c.op),
    make("td", { class: "key" }, key),
    make("td", { class: "revision" }, c.revision),
    make("td", { class: "value" }, value));
}

function draw() {
  drawing = false;
  if (paused) return;
  const list = $("changes");
  const all = waiting.map(JSON.parse);
  const rows = all.map(row).reverse();
  waiting = [];
  const none = $("changes-none").dataset;
  if (all.some(c => c.op !== "present")) none.has = "changes";
  else if (all.length) none.has ||= "present";
  list.prepend(...rows);
  for (; list.rows.length > shown; list.deleteRow(-1)) {
    if (list.lastChild.dataset.op !== "present") skipped++;
  }
  tell(notice.text, notice.bad);
}

function tell(text, bad) {
  notice = { text, bad };
  if (skipped && !bad) text = `${text} ${incomplete ? "At least " : ""}${count(skipped)} more not shown.`.trim();
  if ($("told").textContent !== text) $("told").textContent = text;
  $("told").dataset.state = bad ? "bad" : "";
}

// shortened keeps only the start of a large value.
function shortened(data) {
  const c = JSON.parse(data);
  if (c.value) c.value = c.value.slice(0, longest);
  if (c.base64) c.base64 = "…";
  return JSON.stringify(c);
}

function keep(data) {
  waiting.push(data.length < 10000 ? data : shortened(data));
}

function schedule() {
  if (waiting.length > shown) {
    skipped += waiting.length - shown;
    waiting = waiting.slice(-shown);
  }
  if (!waiting.length || drawing) return;
  drawing = true;
  setTimeout(() => requestAnimationFrame(draw), waiting.length < shown / 10 ? 0 : 200);
}

// present reads the first keys that match, and returns the revision from which to watch. It does not read the
// whole list, which may be large.
async function present(signal) {
  const list = new AbortController();
  const answer = await ask("v1/kv?" + new URLSearchParams({ match: pattern, stale: true }), { signal: AbortSignal.any([signal, list.signal]) });
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  const found = [];
  let rest = "", more = true;
  for (let read = 0; more && found.length < shown && read < mostPresent;) {
    const { value, done } = await reader.read();
    more = !done;
    if (done) break;
    read += value.length;
    const lines = (rest + value).split("\n");
    rest = lines.pop();
    found.push(...lines.map(JSON.parse));
  }
  if (more) list.abort();
  found.length = Math.min(found.length, shown);
  for (const e of found.sort((a, b) => a.revision - b.revision)) keep(JSON.stringify({ ...e, op: "present" }));
  $("began").textContent = more ? `Starting with ${count(found.length)} of the matching keys.` : "";
  schedule();
  return answer.headers.get("Watch-Revision");
}

function take(event) {
  let name = "", data = "", at = "";
  for (const line of event.split("\n")) {
    if (line.startsWith("data: ")) data = line.slice(6);
    else if (line.startsWith("id: ")) at = line.slice(4);
    else if (line.startsWith("event: ")) name = line.slice(7);
  }
  incomplete ||= name === "lost" || name === "reset";
  if (name === "lost") tell("Changes arrived too fast, and some were dropped.");
  else if (name === "reset") tell("The state was replaced, or this tab was disconnected for too long.");
  else if (name === "stale") tell("This node has no leader or lags behind it, so changes may be missing.");
  else if (name === "fresh") tell("This node has a leader again, and nothing is missing.");
  else if (data && !name) keep(data);
  return at;
}

// follow reads events until the connection ends. position.at is the id of the last event, to resume from.
async function follow(answer, position) {
  const reader = answer.body.pipeThrough(new TextDecoderStream()).getReader();
  for (let rest = ""; ;) {
    const { value, done } = await reader.read();
    if (done) return;
    const events = (rest + value).split("\n\n");
    rest = events.pop();
    for (const event of events) position.at = take(event) || position.at;
    schedule();
  }
}

// watch shows the current values of a pattern, and then its changes, until it is called again. With narrow, a user who
// may not watch the whole pattern gets the first permitted branch of it.
export async function watch(wanted, narrow) {
  if (wanted === pattern) return;
  pattern = wanted;
  stop?.abort();
  const mine = stop = new AbortController();
  waiting = []; skipped = 0; incomplete = false;
  $("match").value = pattern;
  $("changes").replaceChildren();
  $("changes-none").dataset.has = "";
  $("began").textContent = "";
  tell("");
  for (const position = { at: "" }; !mine.signal.aborted;) {
    await seen();
    const hidden = new AbortController();
    const hide = () => { if (document.hidden) hidden.abort(); };
    document.addEventListener("visibilitychange", hide);
    const signal = AbortSignal.any([mine.signal, hidden.signal]);
    try {
      position.at ||= await present(signal).catch(e => {
        if (e.status !== 403) throw e;
        return ""; // the user may still be allowed to watch
      });
      await follow(await ask("v1/watch?match=" + encodeURIComponent(pattern), { signal, headers: { "Last-Event-ID": position.at } }), position);
    } catch (e) {
      const branch = e.status === 403 && narrow && await firstBranch(wanted);
      if (mine.signal.aborted) return;
      if (branch) return watch(branch, true);
      if (e.status === 400 || e.status === 403) {
        $("changes-none").dataset.has = "rejection"; // no change will appear
        if (e.status === 403 && narrow) tell(`Enter a pattern: ${e.message}.`);
        else tell(e.message, true);
        return;
      }
    } finally {
      document.removeEventListener("visibilitychange", hide);
    }
    if (!hidden.signal.aborted) await pause(1000);
  }
}

$("filter").onsubmit = e => {
  e.preventDefault();
  const wanted = $("match").value || ">";
  pattern = ""; // restart even if the pattern is unchanged
  location.hash = address("changes", wanted);
  watch(wanted);
};
$("pause").onclick = () => {
  paused = !paused;
  $("pause").setAttribute("aria-pressed", paused);
  $("pause").textContent = paused ? "Resume" : "Pause";
  if (!paused) draw();
};

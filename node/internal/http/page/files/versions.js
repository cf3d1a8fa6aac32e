// The history of a key: a dialog that lists its versions, compares one with the current value, and offers to revert to it.

import { $, ask, count, json, make, size } from "./ask.js";
import { fromJSON, same, textOf, toJSON, unseals } from "./bytes.js";
import { diff, diffLine, needsSummary, summary, withoutSummary } from "./diff.js";
import { path, plain } from "./names.js";
import { formChanges, formOf, sameForm } from "./types.js";

const maxLines = 2000; // of a diff
const shownCharacters = 160; // of a value in the list
const changes = { delete: "deleted", purge: "purged", purged: "purged, with all older versions", ttl: "given a TTL" };

let session = null; // the open dialog: { entry, done, current, hasMoved, selected, target }

// chooseVersion shows the history of an entry's key. It returns the version to revert to, with its bytes and form, or null.
export function chooseVersion(entry, writable) {
  $("revert").hidden = !writable;
  session?.done(null);
  $("versions-key").textContent = plain(entry.key);
  $("versions-list").replaceChildren();
  clear("Loading…");
  $("versions").showModal();
  return new Promise(done => load(session = { entry, done }));
}

function clear(note) {
  $("versions-note").textContent = note;
  $("versions-diff").replaceChildren();
  $("revert").disabled = true;
}

async function load(mine) {
  try {
    const { versions } = await json(path(mine.entry.key).replace("v1/kv/", "v1/history/"));
    if (mine !== session) return;
    // A put of the same value raises the key's revision without adding a version.
    mine.current = versions.find(v => v.revision <= mine.entry.revision);
    const rows = versions.map((version, i) => rowOf(mine, Object.assign(version, { previous: versions[i + 1] })));
    $("versions-list").replaceChildren(...rows);
    let unmoved = mine.current; // the current value, before it last moved in its file
    while (unmoved && isMove(unmoved)) unmoved = unmoved.previous;
    mine.hasMoved = unmoved !== mine.current;
    const previous = versions.findIndex(v => v.op === "put" && v !== mine.current && !(mine.hasMoved && v.revision >= unmoved.revision));
    if (previous < 0) clear("There is no earlier value to revert to.");
    else await select(mine, versions[previous], rows[previous]);
  } catch (e) {
    if (mine === session) clear(e.status === 404 ? "This key has no versions." : e.message);
  }
}

// isMove reports whether a version has changed only the key's place in its file. It cannot tell for a value that is too large
// for the list.
function isMove({ previous, ...version }) {
  return previous?.op === "put" && (version.value ?? version.base64) !== undefined && version.value === previous.value &&
    version.base64 === previous.base64 && sameForm(formOf(version), formOf({ ...previous, place: version.place }));
}

function rowOf(mine, version) {
  const isValue = version.op === "put";
  const button = make("button", { type: "button", class: "quiet", "aria-pressed": "false", disabled: isValue ? undefined : "" }, version.revision);
  const row = make("tr", {},
    make("td", {}, button, version === mine.current ? make("span", { class: "note" }, "current") : ""),
    make("td", { class: "time" }, new Date(version.time).toLocaleString("en-GB")),
    make("td", { class: "author" }, version.author ?? "–"),
    make("td", { class: "verified" }, version.verified ? "yes" : "no"),
    make("td", { class: isValue ? "value" : "value note" }, ...describe(version)));
  if (isValue) row.onclick = () => select(mine, version, row);
  return row;
}

function describe(version) {
  const isValue = version.op === "put", before = version.previous?.op === "put" ? version.previous : {};
  return [
    ...isValue ? [...describeValue(version), ...formChanges(formOf(before), formOf(version)).map(diffLine)] : [changes[version.op]],
    ...version.message ? [make("span", { class: "message note" }, version.message)] : [],
  ];
}

// describeValue returns a short value, or what a version changed in a larger one. A value that is too large for the list
// has only a size until it is selected.
function describeValue({ value, base64, size: bytes, previous }) {
  if (value === undefined && !base64) return [`(${size(bytes)})`];
  const start = value?.slice(0, shownCharacters);
  const lines = needsSummary(start, bytes) && previous?.value !== undefined && summary(previous.value, value);
  return lines || [withoutSummary(start, bytes)];
}

async function valueOf(key, version) {
  if ("value" in version || "base64" in version) return fromJSON(version);
  return new Uint8Array(await (await ask(path(key) + "?rev=" + version.revision)).arrayBuffer()); // too large for the list
}

async function select(mine, version, row) {
  mine.selected = version;
  for (const button of $("versions-list").querySelectorAll("button")) button.setAttribute("aria-pressed", row.contains(button));
  clear("Loading…");
  const outdated = () => mine !== session || mine.selected !== version;
  try {
    const bytes = await valueOf(mine.entry.key, version);
    if (outdated()) return;
    row.querySelector(".value").replaceChildren(...describe({ ...version, ...toJSON(bytes) }));
    mine.target = { revision: version.revision, bytes, ...formOf(version) };
    if (mine.hasMoved && !same(bytes, mine.entry.bytes)) mine.target.place = mine.entry.place;
    compare(mine.entry, mine.target);
  } catch (e) {
    if (!outdated()) clear(e.message);
  }
}

function compare(entry, target) {
  const name = "revision " + target.revision;
  if (entry.revision && !entry.ttl && same(entry.bytes, target.bytes) && sameForm(entry, target)) {
    clear(`The value of ${name} is the current one.`);
    return;
  }
  const before = textOf(entry.bytes), after = textOf(target.bytes);
  if (typeof before === "string" && typeof after === "string") {
    const lines = diff(before, after);
    clear(`Reverting to ${name} makes these changes${lines.length > maxLines ? ` (the first ${count(maxLines)} lines)` : ""}:`);
    $("versions-diff").append(...lines.slice(0, maxLines).map(diffLine));
  } else {
    clear(`Reverting to ${name} replaces ${size(entry.bytes.length)} with ${size(target.bytes.length)}. Binary values have no diff.`);
  }
  $("versions-diff").append(...formChanges(entry, target).map(diffLine));
  if (unseals(entry.bytes, target.bytes)) $("versions-note").prepend("This replaces a sealed value with clear text. ");
  $("revert").disabled = false;
}

function end(result) {
  session?.done(result);
  session = null;
  $("versions").close();
}

$("revert").onclick = () => end(session.target);
$("versions-close").onclick = () => end(null);
// The browser fires this event some time after the dialog has closed, when it may be open again.
$("versions").onclose = () => { if (!$("versions").open) end(null); };

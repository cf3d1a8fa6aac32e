// Reverting a pattern to a revision, or undoing one revision: a dialog that shows the diff and then writes it, by the rules of
// watchcast revert. Change them here and in nats/revert.go together; ADR 36 explains why there are two planners.

import { $, ask, count, json, make, size } from "./ask.js";
import { fromJSON, same, textOf, toJSON, unseals } from "./bytes.js";
import { diff, diffLine } from "./diff.js";
import { isUnwantedRecord, path, plain } from "./names.js";
import { rightsFor } from "./rights.js";
import { formChanges, formOf, replacing, sameForm } from "./types.js";
import { write } from "./write.js";

// Larger reverts are left to the command line.
const maxKeys = 4096; // fit in one batch
const maxBytes = 32 << 20;

const maxLines = 2000; // of the diff
const parallel = 4; // requests; the browser's other two connections stay free for the watch and the status

const keys = n => count(n) + (n === 1 ? " key" : " keys");
const some = all => all.slice(0, 10).map(plain).join(", ") + (all.length > 10 ? ` and ${count(all.length - 10)} more` : "");
const inParts = "watchcast revert --in-parts";
const useCommand = (reason, command = "watchcast revert") => new Error(`${reason} Use ${command} instead.`);

let session = null; // the open dialog: { pattern, revision, through, done, steps, writing }

const absent = { bytes: null, ...formOf({}) };
const isSame = (a, b) => a.bytes && b.bytes ? !a.ttl && !b.ttl && same(a.bytes, b.bytes) && sameForm(a, b) : a.bytes === b.bytes;
const onlyMoves = (a, b) => isSame(a, { ...b, place: a.place }); // they differ at most in the key's place in its file

// revertTo offers to return the keys that match a pattern to a revision. With through, which is the next revision, it undoes
// only that one, including its keys outside the pattern, and keeps later ones. It returns the outcome as { text, state }, or null if the user cancels.
export function revertTo(pattern, revision, through) {
  $("plan-title").textContent = through ? `Undo revision ${through}` : `Revert ${pattern} to revision ${revision}`;
  $("plan-note").textContent = "Comparing…";
  $("plan-diff").replaceChildren();
  $("plan-apply").disabled = true;
  $("plan-apply").textContent = "Revert";
  $("plan-close").disabled = false;
  $("plan").showModal();
  return new Promise(done => prepare(session = { pattern, revision, through, done }));
}

async function prepare(mine) {
  try {
    const { steps, purged, withTTL, permanent, outside, left, scope } = await plan(mine);
    if (mine !== session) return;
    mine.steps = steps;
    mine.failure = permanent.length ? `Cannot revert ${some(permanent)}, because values with a TTL are not in the history.` : "";
    mine.left = [
      left.length ? `The undo leaves ${some(left)}, which changed again, lost a version, or may not be written by you.` : "",
      scope ? `If this revision changed keys outside ${scope}, they stay, because their history cannot be read.` : "",
    ].join(" ").trim();
    const included = steps.map(({ key }) => key).filter(key => outside.has(key));
    const lines = diffOf(steps), unsealed = steps.filter(({ now, target }) => unseals(now.bytes, target.bytes)).map(({ key }) => key);
    $("plan-diff").append(...lines.slice(0, maxLines));
    $("plan-note").textContent = [
      steps.length ? `This changes ${keys(steps.length)}.` : mine.failure ? "" : "There is nothing to change.",
      included.length ? `That includes ${some(included)}, outside ${mine.pattern}.` : "",
      mine.left,
      ...unsealed.length ? [`It replaces the sealed value of ${some(unsealed)} with clear text.`] : [],
      lines.length > maxLines ? `Only the first ${count(maxLines)} lines are shown.` : "",
      purged.length ? `Purged since, and not restored: ${some(purged)}.` : "",
      withTTL.length ? `Skipped because of a TTL: ${some(withTTL)}.` : "",
      mine.failure,
    ].join(" ");
    $("plan-apply").textContent = steps.length ? "Revert " + keys(steps.length) : "Revert";
    $("plan-apply").disabled = !steps.length;
  } catch (e) {
    if (mine === session) $("plan-note").textContent = e.message;
  }
}

// changedKeys returns the keys whose changes are to be undone, each with whether one of those is a purge.
async function changedKeys({ pattern, revision, through }) {
  const changed = new Map(), limit = through ? 2 : 1000;
  for (let before = through && through + 1; ;) {
    const page = await json("v1/history?" + new URLSearchParams({ match: pattern, limit, ...before && { before } }));
    if (revision < page.floor) throw useCommand(`The history is complete only from revision ${page.floor}, so deleted keys could be missed.`);
    for (const r of page.revisions) {
      if (r.revision <= revision) return changed;
      for (const { key, op } of r.changes) {
        if (!isUnwantedRecord(pattern, key)) changed.set(key, changed.get(key) || op === "purge" || op === "purged");
      }
      before = r.revision;
    }
    if (changed.size > maxKeys || !page.more) return changed;
  }
}

// wholeRevision returns the keys that a revision has changed, as changedKeys does, under the widest pattern whose history
// can be read. If that is not >, it is returned as scope.
async function wholeRevision(undo) {
  for (const pattern of [">", undo.pattern.split(".")[0] + ".>"]) {
    const changed = await changedKeys({ ...undo, pattern }).catch(() => null);
    if (changed) return { changed, scope: pattern === ">" ? "" : pattern };
    if (undo.pattern === ">") break;
  }
  return { changed: new Map(), scope: undo.pattern };
}

async function currentOf(key) {
  const line = await (await ask("v1/kv?match=" + encodeURIComponent(key))).text();
  const entry = line ? JSON.parse(line) : { revision: 0 };
  return { revision: entry.revision, ttl: entry.ttl, bytes: line ? fromJSON(entry) : null, ...formOf(entry) };
}

// versionAt returns the bytes and the form that a key had at a revision. The bytes are null if it did not exist.
export async function versionAt(key, revision) {
  if (!path(key)) throw useCommand(`A browser cannot read the history of the key ${plain(key)}`);
  try {
    const answer = await ask(path(key) + "?rev=" + revision);
    const header = name => answer.headers.get("Watch-" + name);
    const form = formOf({ type: header("Type"), spelling: header("Spelling"), place: header("Place"), blank: header("Blank") });
    return { bytes: new Uint8Array(await answer.arrayBuffer()), ...form };
  } catch (e) {
    if (e.status === 404) return absent;
    throw e;
  }
}

// whyGone returns why the history lacks the state of a key at a revision: "ttl", "purged" or "missing".
async function whyGone(key, revision) {
  try {
    const { versions } = await json(path(key).replace("v1/kv/", "v1/history/")); // newest first
    if (versions.find(v => v.revision <= revision)?.op === "ttl") return "ttl";
    return versions.some(v => v.op === "purged" || v.op === "purge" && v.revision > revision) ? "purged" : "missing";
  } catch (e) {
    if (e.status === 404 || e.status === 410) return "missing";
    throw e;
  }
}

// laterChange returns what has happened to a key since a revision: "", "moved" if only its place has changed, "changed", or
// "unrelated" if it has changed, but that revision had only moved it.
async function laterChange(key, now, revision) {
  if (now.bytes && now.revision <= revision) return "";
  try {
    const then = await versionAt(key, revision);
    if (onlyMoves(now, then)) return isSame(now, then) ? "" : "moved";
    return then.bytes && onlyMoves(then, await versionAt(key, revision - 1)) ? "unrelated" : "changed";
  } catch (e) {
    if (e.status !== 410) throw e;
    return "changed"; // later changes have displaced that version
  }
}

// plan returns the steps in key order, and the keys that they skip because of a purge or a TTL. Keys that had a TTL and
// are now permanent are listed separately. It fails if any other needed version is gone, or if it would undo a later change
// that is to be kept. A key outside the pattern that cannot be undone is listed as left instead.
async function plan(mine) {
  const selected = await changedKeys(mine), whole = mine.through ? await wholeRevision(mine) : { changed: [] };
  const changed = new Map([...selected, ...whole.changed]), pending = changed.keys();
  const outside = new Set([...changed.keys()].filter(key => !selected.has(key)));
  if (changed.size > maxKeys) throw useCommand(`More than ${keys(maxKeys)} have changed since.`, inParts);
  const steps = [], purged = [], withTTL = [], permanent = [], missing = [], overwritten = [], left = [];
  const isPattern = mine.pattern.split(".").some(token => token === "*" || token === ">");
  let bytes = 0, compared = 0, failure = null;
  const compare = async key => {
    const now = await currentOf(key), isOutside = outside.has(key), skipsTTL = isPattern || isOutside;
    const later = mine.through && !changed.get(key) && await laterChange(key, now, mine.through);
    if (later === "unrelated") return;
    if (later === "changed") {
      (isOutside ? left : overwritten).push(key);
      return;
    }
    const target = await versionAt(key, mine.revision).catch(async e => {
      if (e.status !== 410) throw e;
      const why = await whyGone(key, mine.revision);
      if (why === "ttl" && skipsTTL) (now.bytes && !now.ttl ? permanent : withTTL).push(key);
      else (why === "purged" ? purged : isOutside ? left : missing).push(key);
    });
    if (later === "moved" && target?.bytes) target.place = now.place;
    if (!target || isSame(now, target)) return;
    if (now.ttl && skipsTTL) {
      withTTL.push(key);
      return;
    }
    if (isOutside && !(await rightsFor(key))[target.bytes ? "put" : "delete"]) {
      left.push(key);
      return;
    }
    steps.push({ key, now, target });
    bytes += (now.bytes?.length ?? 0) + (target.bytes?.length ?? 0);
    if (bytes > maxBytes) throw useCommand(`The values take more than ${size(maxBytes)}.`, inParts);
  };
  await Promise.all(Array.from({ length: parallel }, async () => {
    for (const key of pending) { // all workers share one iterator
      if (failure || mine !== session) return;
      $("plan-note").textContent = `Comparing ${count(++compared)} of ${keys(changed.size)}…`;
      await compare(key).catch(e => {
        if (outside.has(key) && e.status === 403) left.push(key);
        else failure = e;
      });
    }
  }));
  if (failure) throw failure;
  if (overwritten.length) throw new Error(`Cannot undo revision ${mine.through}, because of a later change to ${some(overwritten.sort())}.`);
  if (missing.length) throw new Error(`The history no longer holds that state of ${some(missing.sort())}. Choose a later revision or a narrower pattern.`);
  steps.sort((a, b) => a.key < b.key ? -1 : 1);
  return { steps, purged: purged.sort(), withTTL: withTTL.sort(), permanent: permanent.sort(), outside, left: left.sort(), scope: whole.scope };
}

// diffOf returns an element for each line. It stops soon after maxLines.
function diffOf(steps) {
  const lines = [], empty = new Uint8Array();
  for (const { key, now, target } of steps) {
    if (lines.length > maxLines) break;
    lines.push(make("b", {}, `${target.bytes ? "restore" : "delete"} ${plain(key)}\n`));
    const before = textOf(now.bytes ?? empty), after = textOf(target.bytes ?? empty);
    if (before === null || after === null) lines.push(diffLine(["", `binary: ${size(now.bytes?.length ?? 0)} → ${size(target.bytes?.length ?? 0)}`]));
    else lines.push(...diff(before, after).slice(0, maxLines).map(diffLine));
    if (target.bytes) lines.push(...formChanges(now, target).map(diffLine));
  }
  return lines;
}

// apply writes the steps in one revision, each on condition that its key is still as the diff shows it.
async function apply({ steps, pattern, revision, through, failure, left }) {
  try {
    await write(steps.map(({ key, now, target }) => ({
      key, if_rev: now.revision, ...target.bytes ? { op: "put", ...toJSON(target.bytes), ...replacing(target, now) } : { op: "delete" },
    })));
  } catch (e) {
    if (e.status === 0 || e.status >= 500) return { text: `Either all keys were reverted or none; check the list below. ${e.message}`, state: "bad" };
    const changed = "a key has changed in the meantime";
    const reason = { 404: changed, 409: changed, 413: `the change is too large for one revision. Use ${inParts} instead` }[e.status] ?? e.message;
    return { text: `Nothing was reverted: ${reason}.`, state: "bad" };
  }
  const done = through ? `Undid revision ${through} for ${keys(steps.length)}` : `Reverted ${keys(steps.length)} under ${pattern} to revision ${revision}`;
  return { text: `${done}. ${left} ${failure}`.trim(), state: failure ? "bad" : "good" };
}

function end(result) {
  session?.done(result);
  session = null;
  $("plan").close();
}

$("plan-apply").onclick = async () => {
  const mine = session;
  mine.writing = $("plan-apply").disabled = $("plan-close").disabled = true;
  const result = await apply(mine);
  if (mine === session) end(result);
  else mine.done(result);
};
$("plan-close").onclick = () => end(null);
// The browser fires this event some time after the dialog has closed, when it may be open again. Escape does not stop a
// revert that is being written, so its outcome is still reported.
$("plan").onclose = () => { if (!$("plan").open && !session?.writing) end(null); };

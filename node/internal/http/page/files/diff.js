// Line diffs of values.

import { count, isSealed, make, size, unlessSealed, valueText } from "./ask.js";

const maxCells = 1e6; // of the table for the longest common subsequence; larger changes are shown as one block
const context = 3; // unchanged lines around a change
const summaryLines = 3; // of each kind
const summaryWidth = 100; // characters of a line
const summaryLead = 30; // characters that a shortened line keeps before its first difference

// diff returns the lines of a unified diff as [sign, line]. The sign is "-", "+", " ", or "…" for omitted lines.
export function diff(before, after) {
  if (isSealed(before) && isSealed(after) && before !== after) after = "sealed again";
  [before, after] = [unlessSealed(before), unlessSealed(after)];
  const a = before === "" ? [] : before.split("\n"), b = after === "" ? [] : after.split("\n");
  let first = 0, last = 0;
  while (first < a.length && a[first] === b[first]) first++;
  while (last < Math.min(a.length, b.length) - first && a.at(-1 - last) === b.at(-1 - last)) last++;
  const middle = align(a.slice(first, a.length - last), b.slice(first, b.length - last));
  return shorten([...signed(" ", a.slice(0, first)), ...middle, ...signed(" ", a.slice(a.length - last))]);
}

// diffLine returns the element for a line of a diff.
export const diffLine = ([sign, line]) => make({ "-": "del", "+": "ins" }[sign] ?? "span", {}, sign + line + "\n");

// needsSummary reports whether a value is more than one short line, given its start as text and its size.
export const needsSummary = (start, bytes) => Boolean(start) && !isSealed(start) && (isMultiline(start) || isCut(start, bytes));

const isMultiline = text => text.trim().includes("\n");
const isCut = (start, bytes) => new TextEncoder().encode(start).length < bytes;

// withoutSummary describes a value that cannot be compared with its previous version. The start of a file is usually a
// comment, so a remark takes its place.
export const withoutSummary = (start, bytes, remark) =>
  start && isMultiline(start) && isCut(start, bytes) ? `(${size(bytes)}${remark ? ", " + remark : ""})` : valueText(start, bytes);

// summary returns elements for the first few removed and added lines, or null if there are none.
export function summary(before, after) {
  const lines = diff(before, after);
  const [removed, added] = ["-", "+"].map(wanted => lines.filter(([sign]) => sign === wanted).map(([, line]) => line));
  const shown = [...signed("-", excerpts(removed, added)), ...signed("+", excerpts(added, removed))];
  const rest = removed.length + added.length - shown.length;
  if (rest) shown.push(["", `and ${count(rest)} more`]);
  return shown.length ? shown.map(diffLine) : null;
}

// excerpts returns the first lines. It shortens a long one to the part where it starts to differ from its counterpart.
function excerpts(lines, others) {
  return lines.slice(0, summaryLines).map((line, i) => {
    let common = 0;
    while (common < line.length && line[common] === others[i]?.[common]) common++;
    if (common > summaryWidth - summaryLead) line = "…" + line.slice(common - summaryLead);
    return line.length > summaryWidth ? line.slice(0, summaryWidth) + "…" : line;
  });
}

const signed = (sign, lines) => lines.map(line => [sign, line]);

function align(a, b) {
  if (a.length * b.length > maxCells) return [...signed("-", a), ...signed("+", b)];
  // common[i * width + j] is the length of the longest common subsequence of a[i:] and b[j:].
  const width = b.length + 1, common = new Uint16Array((a.length + 1) * width);
  for (let i = a.length - 1; i >= 0; i--) {
    for (let j = b.length - 1; j >= 0; j--) {
      const at = i * width + j;
      common[at] = a[i] === b[j] ? common[at + width + 1] + 1 : Math.max(common[at + width], common[at + 1]);
    }
  }
  const lines = [];
  for (let i = 0, j = 0; i < a.length || j < b.length;) {
    if (a[i] === b[j]) { lines.push([" ", a[i++]]); j++; }
    else if (j === b.length || i < a.length && common[(i + 1) * width + j] >= common[i * width + j + 1]) lines.push(["-", a[i++]]);
    else lines.push(["+", b[j++]]);
  }
  return lines;
}

// shorten replaces each run of unchanged lines that is far from a change with one "…".
function shorten(lines) {
  const shown = [];
  lines.forEach((line, i) => {
    if (lines.slice(Math.max(0, i - context), i + context + 1).some(([sign]) => sign !== " ")) shown.push(line);
    else if (shown.at(-1)?.[0] !== "…") shown.push(["…", ""]);
  });
  return shown;
}

// Three ways to show and edit the bytes of a value: as text, as formatted JSON, and in hexadecimal. An edit changes
// only what the user typed: it preserves line endings, a byte order mark and the JSON style.

import { isSealed } from "./ask.js";

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });
const encode = text => new TextEncoder().encode(text);

// textOf returns the text of a value, or null if it is not UTF-8.
export function textOf(bytes) {
  try { return decoder.decode(bytes); } catch { return null; }
}

export const same = (a, b) => a.length === b.length && a.every((byte, i) => byte === b[i]);

// ---- In requests a value is either text or base64.

export const fromJSON = ({ value = "", base64 }) => base64 ? Uint8Array.from(atob(base64), c => c.charCodeAt(0)) : encode(value);

export function toJSON(bytes) {
  const value = textOf(bytes);
  if (value !== null) return { value };
  let binary = "";
  for (let i = 0; i < bytes.length; i += 8192) binary += String.fromCharCode(...bytes.subarray(i, i + 8192));
  return { base64: btoa(binary) };
}

// ---- Text. A textarea normalizes line endings, so an edit restores the original ones.

function lineEnds(text) {
  if (!text.includes("\r")) return "\n";
  return /(^|[^\r])\n|\r(?!\n)/.test(text) ? null : "\r\n";
}

const text = {
  fits: bytes => textOf(bytes) !== null,
  show: textOf,
  read(edited, before) {
    const ends = lineEnds(textOf(before) ?? "");
    if (!ends) throw new Error("The value has mixed line endings, which editing it as text would change. Edit it as hex.");
    return encode(edited.replaceAll("\n", ends));
  },
};

// ---- JSON. It is formatted token by token, because JSON.parse would round large numbers and drop duplicate names.

const styles = [
  { indent: "", colon: ":", comma: "," },
  { indent: "", colon: ": ", comma: ", " },
  { indent: "  ", colon: ": ", comma: "," },
  { indent: "    ", colon: ": ", comma: "," },
  { indent: "\t", colon: ": ", comma: "," },
];
const shownStyle = styles[2];

function layOut(source, { indent, colon, comma }) {
  const tokens = source.match(/"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^\s"{}[\],:]+/g) ?? [];
  const line = depth => indent && "\n" + indent.repeat(depth);
  const out = [];
  let depth = 0;
  tokens.forEach((token, i) => {
    if (token === ":") out.push(colon);
    else if (token === ",") out.push(comma, line(depth));
    else if (token === "{" || token === "[") {
      out.push(token);
      if (!/^[}\]]$/.test(tokens[i + 1])) out.push(line(++depth));
    } else if (token === "}" || token === "]") {
      if (!/^[{[]$/.test(tokens[i - 1])) out.push(line(--depth));
      out.push(token);
    } else out.push(token);
  });
  return out.join("");
}

function parsed(source) {
  try { return JSON.parse(source); } catch { return undefined; }
}

const json = {
  // Only objects and arrays, because a scalar looks the same as text.
  fits(bytes) {
    const source = textOf(bytes) ?? "";
    return /^\s*[{[]/.test(source) && parsed(source) !== undefined;
  },
  show: bytes => layOut(textOf(bytes), shownStyle),
  read(edited, before) {
    try { JSON.parse(edited); } catch (e) { throw new Error("This is not JSON: " + e.message + ". Correct it, or edit it as text."); }
    const [, lead, body, tail] = /^(\s*)(.*?)(\s*)$/s.exec(textOf(before));
    const ends = body.includes("\r\n") ? "\r\n" : "\n";
    const style = styles.find(s => layOut(body, s).replaceAll("\n", ends) === body);
    return encode(lead + (style ? layOut(edited, style) : edited).replaceAll("\n", ends) + tail);
  },
};

// ---- Hexadecimal.

const width = matchMedia("(max-width: 760px)").matches ? 8 : 16; // bytes per line; must match page.css

export const shownHex = 64 << 10; // bytes; larger values are truncated, and cannot be edited as hex

const inLines = (bytes, show, between) => Array.from({ length: Math.ceil(bytes.length / width) }, (_, line) =>
  Array.from(bytes.subarray(line * width, (line + 1) * width), show).join(between)).join("\n");

const hex = {
  fits: () => true,
  show: bytes => inLines(bytes.subarray(0, shownHex), b => b.toString(16).padStart(2, "0"), " "),
  read(edited) {
    const digits = edited.replace(/\s+/g, "");
    const wrong = /[^0-9a-f]/i.exec(digits);
    if (wrong) throw new Error(`“${wrong[0]}” is not a hexadecimal digit. Use 0 to 9 and a to f.`);
    if (digits.length % 2) throw new Error("Each byte needs two hexadecimal digits; one digit is left over.");
    return Uint8Array.from({ length: digits.length / 2 }, (_, i) => parseInt(digits.substr(2 * i, 2), 16));
  },
};

// ---- A sealed value shows as an empty field, in which the user can type a replacement.

const sealed = { fits: bytes => isSealed(textOf(bytes)), show: () => "", read: encode };

// unseals reports whether a write replaces a sealed value with clear text.
export const unseals = (before, after) => Boolean(before && after) && sealed.fits(before) && !sealed.fits(after);

// Each form has three functions: fits reports whether it can show a value, show returns the text for the textarea,
// and read converts edited text back to bytes, given the bytes before the edit.
export const forms = { text, json, hex, sealed };

// characters returns the ASCII column of a hex dump.
export const characters = bytes => inLines(bytes, b => b >= 0x20 && b < 0x7f ? String.fromCharCode(b) : "·", "");

// colored splits JSON into [kind, text] pieces for syntax highlighting.
export function colored(source) {
  const pieces = [];
  let end = 0;
  for (const m of source.matchAll(/("[^"\\]*(?:\\.[^"\\]*)*")(\s*:)?|\b(true|false|null)\b|-?\d[\d.eE+-]*/g)) {
    if (m.index > end) pieces.push(["", source.slice(end, m.index)]);
    const kind = m[2] !== undefined ? "name" : m[1] ? "string" : m[3] ? "word" : "number";
    pieces.push([kind, m[1] ?? m[0]]);
    if (m[2]) pieces.push(["", m[2]]);
    end = m.index + m[0].length;
  }
  pieces.push(["", source.slice(end)]);
  return pieces;
}

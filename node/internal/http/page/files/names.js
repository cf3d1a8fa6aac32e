// Key encodings. The node uses the subject form, of which each key has exactly one; see fanout.SubjectForm. Users see
// and type the key itself.

const escaped = c => c < "\x80" ? "%" + c.charCodeAt(0).toString(16).toUpperCase().padStart(2, "0") : encodeURIComponent(c);

// subjectForm does the same as fanout.SubjectForm.
export const subjectForm = key =>
  key.replace(/[\0- %*>\x7f-\x9f]/g, escaped).replace(/(^|\.)\.|\.$/g, dots => dots === ".." ? ".%2E" : "%2E");

// plain returns a key, or a part of one, as users write it. One with control characters or invalid UTF-8 stays in
// its subject form, because a text field would alter it.
export function plain(form) {
  let text = form;
  try { text = decodeURIComponent(form); } catch { /* not UTF-8 */ }
  return /[\0-\x1f\x7f-\x9f]/.test(text) ? form : text;
}

// isUnwantedRecord does the same as deploykey.IsUnwantedRecord.
export const isUnwantedRecord = (pattern, form) => /^locks\.([^.]+)\.deploy\.record\.\1(\.|$)/.test(form) && pattern.split(".")[3] !== "record";

// path returns the path of a key, or "" for the two keys that a browser would treat as dot segments.
export const path = form => /^(%2E){1,2}$/.test(form) ? "" : "v1/kv/" + form.replace(/[^\w.~%-]/gu, encodeURIComponent);

// parents returns the patterns of the branches above a key or a branch, from the top: a.b.c has a.> and a.b.>.
export function parents(form) {
  const tokens = form.replace(/\.>$/, "").split(".");
  return tokens.slice(1).map((_, i) => tokens.slice(0, i + 1).join(".") + ".>");
}

// The URL fragment selects the view: #keys/app.color is a key, #keys/app. the branch app, #changes/app.%3E a watch of
// a pattern, and #history/app.%3E its history.

export const address = (view, what = "") =>
  "#" + view + (what && "/" + encodeURIComponent(what).replace(/%(2F|3A|40|24|2C|3D|2B|26|3B)/g, decodeURIComponent));

export const addressOf = entry => address("keys", entry.key ?? entry.match.slice(0, -1));

export function place(hash = location.hash) {
  const [, view, , what = ""] = /^#?([a-z]*)(\/(.*))?$/s.exec(hash) ?? [];
  try { return { view: view || "keys", what: decodeURIComponent(what) }; } catch { return { view: "keys", what: "" }; }
}

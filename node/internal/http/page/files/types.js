// The form of a version: the type of its value, the spelling of its name, and its place in its file. Each is "" if the
// version has none. blank marks a null that its file did not spell out.

export const formOf = ({ type, spelling, place, blank }) =>
  ({ type: type ?? "", spelling: spelling ?? "", place: place ?? "", blank: Boolean(blank) });

export const sameForm = (a, b) => a.type === b.type && a.spelling === b.spelling && a.place === b.place && a.blank === b.blank;

// isNull reports whether a version is a null of type json, which passes its type on to no other value.
export const isNull = ({ type, bytes }) =>
  type === "json" && (bytes.length === 0 || /^[ \t\r\n]*null[ \t\r\n]*$/.test(new TextDecoder().decode(bytes)));

// replacing returns the fields of a put that give a key exactly the wanted form. A write that omits one keeps the key's
// own. Keys without forms need none, which a cluster in an older format would reject.
export function replacing(wanted, now) {
  const field = name => wanted[name] || (now[name] ? "none" : undefined);
  return { type: field("type"), spelling: field("spelling"), place: field("place"), blank: wanted.blank || undefined };
}

// formChanges returns the lines of a diff that show how two forms differ.
export function formChanges(before, after) {
  const shown = (form, name) => name === "type" && form.blank ? "blank" : form[name] || "none";
  return ["type", "spelling", ...before.place ? ["place"] : []] // a key's first place is no news
    .filter(name => shown(before, name) !== shown(after, name))
    .map(name => ["", `${name}: ${shown(before, name)} → ${shown(after, name)}`]);
}

// The form of a version: the type of its value, and the spelling of its name. Each is "" if the version has none.

export const formOf = ({ type, spelling }) => ({ type: type ?? "", spelling: spelling ?? "" });

export const sameForm = (a, b) => a.type === b.type && a.spelling === b.spelling;

// replacing returns the fields of a put that give a key exactly the wanted form. A write that omits one keeps the key's
// own. Keys without forms need none, which a cluster in an older format would reject.
export function replacing(wanted, now) {
  const field = name => wanted[name] || (now[name] ? "none" : undefined);
  return { type: field("type"), spelling: field("spelling") };
}

// formChanges returns the lines of a diff that show how two forms differ.
export const formChanges = (before, after) => ["type", "spelling"]
  .filter(name => before[name] !== after[name])
  .map(name => ["", `${name}: ${before[name] || "none"} → ${after[name] || "none"}`]);

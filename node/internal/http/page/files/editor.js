// The value editor, with its three forms. A highlighted copy of the text lies behind the transparent textarea, and sets
// its height. Large values are not highlighted.

import { $, make } from "./ask.js";
import { characters, colored, forms, same, shownHex } from "./bytes.js";

const mostQuick = 50_000; // characters; highlighting more would slow down every keystroke

let bytes = new Uint8Array(); // the value when it was last displayed
let shown = ""; // the text of bytes in the current form
let form = "text";
let original = bytes; // the value before all edits
let locked = false; // the user may not save the value

const isCut = () => form === "hex" && bytes.length > shownHex;

const touched = () => $("value").value !== shown;

// current returns the value with all edits. It throws an Error if the text is not valid in this form.
export const current = () => touched() ? forms[form].read($("value").value, bytes) : bytes;

export const edited = () => touched() || !same(bytes, original);

function paint() {
  const text = $("value").value;
  const long = form !== "hex" && text.length >= mostQuick;
  $("editor").classList.toggle("long", long);
  const pieces = long ? [] : form === "json" ? colored(text) : [["", text]];
  $("paint").replaceChildren(...pieces.map(([kind, part]) => kind ? make("span", { class: kind }, part) : part), "\n");
  $("characters").hidden = form !== "hex";
  $("reset").hidden = !edited();
  if (long) return;
  try {
    const now = current();
    if (form === "hex") $("characters").textContent = characters(now.subarray(0, shownHex));
    offer(now);
  } catch { /* the hex or JSON input is incomplete */ }
}

// offer enables the forms that can show a value.
function offer(value) {
  for (const button of $("forms").children) {
    const fits = forms[button.value].fits(value);
    button.disabled = !fits;
    button.title = fits ? "" : button.value === "json" ? "The value is not a JSON object or array" : "The value is not text";
  }
}

function display(as) {
  form = as;
  const text = forms[form].show(bytes);
  if ($("value").value !== text) $("value").value = text;
  shown = $("value").value; // with the textarea's line endings
  lock(locked);
  $("cut").hidden = !isCut();
  $("editor").dataset.form = form;
  $("value").placeholder = form === "sealed" ? "sealed" : "";
  for (const button of $("forms").children) button.setAttribute("aria-pressed", button.value === form);
  offer(bytes);
  paint();
}

// fill shows a value, in the current form or in the one that suits it best.
export function fill(value, keepForm) {
  original = bytes = value;
  if (forms.sealed.fits(value)) display("sealed");
  else display(keepForm && forms[form].fits(value) ? form : forms.json.fits(value) ? "json" : forms.text.fits(value) ? "text" : "hex");
}

// settle records that a value was saved from this text. Later edits are kept.
export function settle(value, text) {
  original = bytes = value;
  shown = text;
  paint();
}

// lock makes the value read-only, or editable again.
export function lock(readOnly) {
  locked = readOnly;
  $("value").readOnly = locked || isCut();
}

export const reset = () => fill(original, true);

$("forms").onclick = e => {
  const as = e.target.value;
  if (!as || as === form) return;
  try {
    bytes = current();
    if (!forms[as].fits(bytes)) throw new Error("Your input cannot be shown in that format.");
    display(as);
    $("answer").textContent = "";
  } catch (error) {
    $("answer").textContent = error.message;
    $("answer").dataset.state = "bad";
  }
};
$("value").oninput = paint;

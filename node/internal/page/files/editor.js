// The text field for a value, with its three forms. Under the text field lies the same text in color, which also
// gives the field its height. A long text does without.

import { $, make } from "./ask.js";
import { characters, colored, forms, same, shownHex } from "./bytes.js";

const mostQuick = 50_000; // characters; with more, each key that is typed would take long

let bytes = new Uint8Array(); // the value without the edits since shown
let shown = ""; // the text of bytes in the present form
let form = "text";
let original = bytes; // the value before all edits

const touched = () => $("value").value !== shown;

// current returns the value with all edits. It throws an Error if what was typed has no bytes in this form.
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
  } catch { /* a byte, or some JSON, is half typed */ }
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
  shown = $("value").value; // with the line ends of a text field
  $("value").readOnly = form === "hex" && bytes.length > shownHex;
  $("cut").hidden = !$("value").readOnly;
  $("editor").dataset.form = form;
  for (const button of $("forms").children) button.setAttribute("aria-pressed", button.value === form);
  offer(bytes);
  paint();
}

// fill shows a value, in the present form or in the one that suits it best.
export function fill(value, keepForm) {
  original = bytes = value;
  display(keepForm && forms[form].fits(value) ? form : forms.json.fits(value) ? "json" : forms.text.fits(value) ? "text" : "hex");
}

// settle notes that a value is saved whose text was this. What was typed since then stays.
export function settle(value, text) {
  original = bytes = value;
  shown = text;
  paint();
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

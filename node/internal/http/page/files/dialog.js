import { $ } from "./ask.js";

let answer = () => {}; // resolves the last question, if it is still pending

// sure asks for confirmation, and returns whether the user gave it. Escape cancels.
export function sure(question, detail, yes) {
  answer(false);
  $("question").textContent = question;
  $("detail").textContent = detail;
  $("yes").textContent = yes;
  $("sure").showModal();
  $("no").focus();
  return new Promise(done => { answer = done; });
}

function end(yes) {
  $("sure").close();
  answer(yes);
}

$("yes").onclick = () => end(true);
$("no").onclick = () => end(false);
// The browser fires this event some time after the dialog has closed, when it may already show the next question.
$("sure").onclose = () => { if (!$("sure").open) answer(false); };

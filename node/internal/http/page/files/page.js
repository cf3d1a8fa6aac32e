// The entry point: routing between views, and keyboard shortcuts.

import { $ } from "./ask.js";
import { watch } from "./changes.js";
import { look, lookForSlow } from "./cluster.js";
import { close, connected, create, follow, isOpen, mayLeave, read, tell } from "./entry.js";
import { address, parents, place, plain } from "./names.js";
import { showRollout } from "./rollout.js";
import { showTimeline } from "./timeline.js";
import { refresh, reveal, select } from "./tree.js";

async function route(event) {
  const { view, what } = place();
  if (view === "keys" && what && !isOpen(what)) {
    if (!await mayLeave()) {
      if (event?.oldURL) history.replaceState(null, "", event.oldURL);
      return;
    }
    if (what.endsWith(".")) close();
    else read(what);
  }
  const known = ["keys", "changes", "history", "rollout", "cluster"].includes(view) ? view : "keys";
  document.body.dataset.view = known;
  document.body.dataset.pane = known === "keys" && what && !what.endsWith(".") ? "entry" : "tree";
  for (const link of document.querySelectorAll("nav a")) link.setAttribute("aria-current", link.hash === "#" + known ? "page" : "false");
  if (known === "keys") reveal(what.replace(/\.$/, ".>"));
  if (known === "changes" && what) watch(what);
  showRollout(known === "rollout" ? what : null);
  if (known === "history") showTimeline(what || branchOf(event?.oldURL), null, !what);
}

// branchOf returns the pattern of the branch that was open at a URL, or else of all keys.
function branchOf(url = location.href) {
  const { view, what } = place(new URL(url).hash);
  if (view !== "keys") return ">";
  return what.endsWith(".") ? what + ">" : parents(what).at(-1) ?? ">";
}

function newKey() {
  if ($("new").hidden) return;
  const { what } = place();
  mayLeave().then(leave => {
    if (!leave) return;
    const above = what.slice(0, what.lastIndexOf(".") + 1);
    history.pushState(null, "", address("keys"));
    document.body.dataset.view = "keys";
    document.body.dataset.pane = "entry";
    create(above && plain(above));
  });
}

// A click on a branch does not go through route, which would open the branch again if the click has closed it.
$("tree").addEventListener("branch", async ({ detail: match }) => {
  if (!await mayLeave()) return;
  close();
  const { what } = place();
  history[what && !what.endsWith(".") ? "pushState" : "replaceState"](null, "", address("keys", match.slice(0, -1)));
  select(match);
});
$("new").onclick = newKey;
$("back").onclick = e => {
  e.preventDefault();
  document.body.dataset.pane = "tree";
};

const keys = {
  "/": () => { location.hash = address("keys"); $("find").focus(); $("find").select(); },
  n: newKey,
  h: () => { location.hash = "#history"; },
  r: () => { location.hash = "#rollout"; },
  1: () => { location.hash = "#keys"; },
  2: () => { location.hash = "#changes"; },
  3: () => { location.hash = "#cluster"; },
};
addEventListener("keydown", e => {
  if ((e.ctrlKey || e.metaKey) && e.key === "s" && document.body.dataset.view === "keys") {
    e.preventDefault();
    $("put").click();
  }
  if (e.ctrlKey || e.metaKey || e.altKey || e.target.closest("input, textarea, dialog") || !keys[e.key]) return;
  e.preventDefault();
  keys[e.key]();
});

addEventListener("hashchange", route);
route();
if (place().view !== "changes" || !place().what) watch(">", true);
look(revision => {
  connected();
  tell();
  refresh(revision);
  follow(revision);
});
lookForSlow();

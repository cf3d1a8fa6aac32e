// Divides the event loop's time between watches that have a backlog and all other tasks.
//
// Watches work in bursts, which last as long as the other tasks took, so neither side starves. All watches share one
// burst. Otherwise each would count the others as tasks, and their bursts would keep growing.
// See TestBacklogDoesNotStarveEventLoop and TestBusyEventLoopIsShared.

const minBurst = 1, maxBurst = 250;
const slack = 150; // the lead that lengthens no burst, because it may be due to garbage collection or a busy host

// Browsers lack it, and their timers are no substitute, because they are throttled in background tabs.
const { setImmediate } = /** @type {any} */ (globalThis);

/** @type {Promise<void> | undefined} resolves when timers and I/O have had a turn since the burst started */
let turn;
let started = 0, ended = 0; // the latest burst
let lead = 0; // how much more time the other tasks have had

/** Resolves when a watch may yield its next event. */
export async function pace() {
  if (turn && performance.now() - started > Math.max(minBurst, lead - slack)) {
    ended = performance.now();
    await turn;
  }
  if (turn || !setImmediate) return;
  const now = performance.now();
  if (ended > started) lead = Math.max(0, Math.min(lead + (now - ended) - (ended - started), slack + maxBurst));
  started = now;
  turn = new Promise(resolve => setImmediate(() => {
    turn = undefined;
    resolve();
  }));
}

/**
 * Calls back once the event loop has read the data that has arrived by now, or immediately in a browser.
 * @param {() => void} callback
 */
export function afterPoll(callback) {
  if (setImmediate) setImmediate(() => setImmediate(callback)); // the first may run before the next poll
  else callback();
}

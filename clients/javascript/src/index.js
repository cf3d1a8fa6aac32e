// Client for Watchcast, over its HTTP API, for Node.js and browsers. Times are in milliseconds.

export { Client } from "./client.js";
export { subjectForm } from "./encoding.js";
export {
  BadRequest, Conflict, Forbidden, Gone, LockHeld, LockLost, NotFound, QuotaExceeded, Rejected, TooLarge, Unauthorized,
  Unavailable, UnknownOutcome, WatchcastError,
} from "./errors.js";
export { Hold, Lock } from "./lease.js";
export { Mirror } from "./mirror.js";
export { Watch } from "./watch.js";

/** @typedef {import("./nodes.js").Options} Options */
/** @typedef {import("./store.js").Entry} Entry */
/** @typedef {import("./store.js").Operation} Operation */
/** @typedef {import("./layers.js").State} State */
/** @typedef {import("./values.js").Type} Type */
/** @typedef {import("./store.js").Version} Version */
/** @typedef {import("./watch.js").WatchEvent} WatchEvent */

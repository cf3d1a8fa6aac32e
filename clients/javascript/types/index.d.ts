export { Client } from "./client.js";
export { Mirror } from "./mirror.js";
export type Options = import("./nodes.js").Options;
export type Entry = import("./store.js").Entry;
export type Operation = import("./store.js").Operation;
export type Version = import("./store.js").Version;
export { BadRequest, Conflict, Forbidden, Gone, LockLost, NotFound, QuotaExceeded, TooLarge, Unauthorized, Unavailable, UnknownOutcome, WatchcastError } from "./errors.js";
export { Hold, Lock } from "./lease.js";

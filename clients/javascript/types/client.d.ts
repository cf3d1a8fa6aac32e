export class Client extends Store {
    constructor(urls?: string | string[] | undefined, { timeout, typed, author, ...options }?: import("./nodes.js").Options);
    mirror(match?: string): Promise<Mirror>;
    hold(key: string, value: unknown, { ttl, ...unknown }?: {
        ttl?: number;
    }): Promise<Hold>;
    lock(name: string, { ttl, signal, value, ...unknown }?: {
        ttl?: number | undefined;
        signal?: AbortSignal | undefined;
        value?: unknown;
    }): Promise<Lock>;
    #private;
}
import { Store } from "./store.js";
import { Mirror } from "./mirror.js";
import { Hold } from "./lease.js";
import { Lock } from "./lease.js";

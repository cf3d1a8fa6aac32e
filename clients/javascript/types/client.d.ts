export class Client extends Store {
    constructor(urls?: string | string[] | undefined, { timeout, typed, author, ...options }?: import("./nodes.js").Options);
    watch(match?: string, options?: import("./watch.js").WatchOptions): Promise<Watch> & AsyncIterable<import("./watch.js").WatchEvent>;
    mirror(match?: string, options?: import("./mirror.js").MirrorOptions): Promise<Mirror>;
    hold(key: string, value: unknown, { ttl, signal, ...unknown }?: {
        ttl?: number;
        signal?: AbortSignal;
    }): Promise<Hold>;
    lock(name: string, { ttl, wait, signal, value, ...unknown }?: {
        ttl?: number | undefined;
        wait?: boolean | undefined;
        signal?: AbortSignal | undefined;
        value?: unknown;
    }): Promise<Lock>;
    #private;
}
import { Store } from "./store.js";
import { Watch } from "./watch.js";
import { Mirror } from "./mirror.js";
import { Hold } from "./lease.js";
import { Lock } from "./lease.js";

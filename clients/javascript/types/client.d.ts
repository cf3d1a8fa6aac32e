export class Client extends Store {
    constructor(urls?: string | string[] | undefined, options?: import("./nodes.js").Options);
    watch(match?: string, options?: import("./watch.js").WatchOptions): Promise<Watch> & AsyncIterable<import("./watch.js").WatchEvent>;
    mirror(match?: string | readonly string[], options?: import("./mirror.js").MirrorOptions): Promise<Mirror>;
    hold(key: string, value: unknown, options?: {
        ttl?: number | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<Hold>;
    lock(name: string, options?: {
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

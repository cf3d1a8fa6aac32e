export class Mirror {
    static open(urls: string | string[] | Nodes, match?: string | undefined, { timeout, typed, ...options }?: import("./nodes.js").Options): Promise<Mirror>;
    private constructor();
    revision: number;
    stale: string;
    get(key: string): any;
    bytes(key: string): Uint8Array | undefined;
    state(): Map<string, any>;
    changes(): AsyncGenerator<Set<string>, void, unknown>;
    close(): void;
    #private;
}
export type Stored = import("./encoding.js").Stored;
import { Nodes } from "./nodes.js";

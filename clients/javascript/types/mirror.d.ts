export const mirrorOptions: string[];
export class Mirror {
    static open(urls: string | string[] | Nodes, match?: string | readonly string[] | undefined, options?: Omit<import("./nodes.js").Options, "cache"> & MirrorOptions): Promise<Mirror>;
    private constructor();
    revision: number;
    get stale(): string;
    get(key: string): any;
    bytes(key: string): Uint8Array | undefined;
    typeOf(key: string): import("./values.js").Type | undefined;
    storedKey(name: string): string;
    state(): import("./layers.js").State;
    wait(revision?: number, options?: {
        timeout?: number | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<void>;
    changes(options?: {
        signal?: AbortSignal | undefined;
    }): AsyncGenerator<Set<string>, void, unknown>;
    close(): Promise<void>;
    #private;
}
export type Snapshot = import("./cache.js").Snapshot;
export type Value = import("./layers.js").Value;
export type State = import("./layers.js").State;
export type Rejection = import("./sealed.js").Rejection;
export type MirrorOptions = {
    wait?: boolean | undefined;
    signal?: AbortSignal | null | undefined;
    apply?: ((state: State) => unknown) | undefined;
    report?: string | undefined;
    name?: string | undefined;
    cache?: string | undefined;
    openSealed?: import("./sealed.js").OpenSealed | undefined;
};
import { Nodes } from "./nodes.js";

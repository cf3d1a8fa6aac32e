export class Watch {
    static open(nodes: import("./nodes.js").Nodes, match: string, options: WatchOptions, { typed, timeout }: {
        typed: boolean;
        timeout: number;
    }): Promise<Watch>;
    private constructor();
    revision: number;
    position: string;
    get stale(): string;
    close: () => void;
    next(): Promise<IteratorResult<WatchEvent, void>>;
    return(): Promise<IteratorResult<WatchEvent, void>>;
    [Symbol.asyncIterator](): Watch;
    #private;
}
export type WatchEvent = {
    op: "put" | "delete" | "expire" | "reset" | "synced" | "stale" | "fresh";
    key: string;
    value?: any;
    bytes?: Uint8Array | undefined;
    type?: import("./values.js").Type | undefined;
    revision: number;
    prevValue?: string | undefined;
    prevBytes?: Uint8Array | undefined;
    prevPurged?: boolean | undefined;
};
export type WatchOptions = {
    initial?: boolean | undefined;
    after?: string | number | undefined;
    staleEvents?: boolean | undefined;
    prev?: boolean | undefined;
    signal?: AbortSignal | undefined;
};

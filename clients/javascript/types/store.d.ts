export function uniqueId(): string;
export function checkRevision(revision: number): number;
export const defaultSilence: 2000;
export class Store {
    constructor(nodes: import("./nodes.js").Nodes, typed: boolean, limits: import("./nodes.js").Limits);
    get(key: string, options?: {
        revision?: number;
        signal?: AbortSignal;
    }): Promise<Entry>;
    history(key: string, options?: {
        signal?: AbortSignal;
    }): Promise<Version[]>;
    list(match?: string, options?: {
        signal?: AbortSignal;
    }): Promise<Entry[] & {
        revision: number;
    }>;
    put(key: string, value: unknown, options?: {
        type?: import("./values.js").NewType | undefined;
        ttl?: number | undefined;
        keepTtl?: boolean | undefined;
        ifRevision?: number | undefined;
        requestId?: string | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<number>;
    compareAndSet(key: string, revision: number, value: unknown, options?: {
        type?: import("./values.js").NewType | undefined;
        ttl?: number | undefined;
        keepTtl?: boolean | undefined;
        requestId?: string | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<number>;
    delete(key: string, options?: {
        ifRevision?: number | undefined;
        purge?: boolean | undefined;
        requestId?: string | undefined;
        signal?: AbortSignal | undefined;
    }): Promise<number>;
    deleteAll(match: string, options?: {
        signal?: AbortSignal;
    }): Promise<number>;
    batch(operations: Operation[], options?: {
        requestId?: string;
        signal?: AbortSignal;
    }): Promise<number>;
    #private;
}
export type NewType = import("./values.js").NewType;
export type Type = import("./values.js").Type;
export type Entry = {
    key: string;
    value: any;
    bytes: Uint8Array;
    type?: import("./values.js").Type | undefined;
    revision: number;
    ttl?: number | undefined;
};
export type Version = {
    op: "put" | "delete" | "purge" | "purged" | "ttl";
    value: any;
    bytes?: Uint8Array | undefined;
    type?: import("./values.js").Type | undefined;
    revision: number;
    time?: Date | undefined;
    author: string;
    verified: boolean;
};
export type Operation = {
    op: "put";
    key: string;
    value: unknown;
    type?: NewType;
    ttl?: number;
    keepTtl?: boolean;
    ifRevision?: number;
} | {
    op: "delete";
    key: string;
    ifRevision?: number;
} | {
    op: "renew";
    key: string;
    ttl: number;
    ifRevision?: number;
} | {
    op: "check";
    key: string;
    ifRevision: number;
} | {
    op: "unchanged";
    match: string;
    since: number;
};

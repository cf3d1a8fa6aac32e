export function uniqueId(): string;
export function rejectUnknown(options: object): void;
export const defaultPatience: 2000;
export class Store {
    constructor(nodes: import("./nodes.js").Nodes, typed: boolean, limits: import("./nodes.js").Limits);
    get(key: string, { revision: at, ...unknown }?: {
        revision?: number | undefined;
    }): Promise<Entry>;
    history(key: string): Promise<Version[]>;
    list(match?: string): Promise<Entry[] & {
        revision: number;
    }>;
    put(key: string, value: unknown, { ttl, ...options }?: {
        ttl?: number;
        ifRevision?: number;
        requestId?: string;
    }): Promise<number>;
    compareAndSet(key: string, revision: number, value: unknown, options?: {
        ttl?: number;
    }): Promise<number>;
    delete(key: string, { purge, ...options }?: {
        ifRevision?: number;
        purge?: boolean;
        requestId?: string;
    }): Promise<number>;
    batch(operations: Operation[], { requestId, ...unknown }?: {
        requestId?: string;
    }): Promise<number>;
    #private;
}
export type Entry = {
    key: string;
    value: any;
    bytes: Uint8Array;
    revision: number;
    ttl?: number | undefined;
};
export type Version = {
    op: "put" | "delete" | "purge" | "ttl";
    value: any;
    bytes?: Uint8Array | undefined;
    revision: number;
    time?: Date | undefined;
    author: string;
    verified: boolean;
};
export type Operation = {
    op: "put";
    key: string;
    value: unknown;
    ttl?: number;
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
};

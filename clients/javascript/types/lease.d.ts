export class Hold {
    static start(nodes: Nodes, key: string, stored: Stored, { ttl, timeout }: {
        ttl: number;
        timeout: number;
    }): Promise<Hold>;
    private constructor();
    key: string;
    signal: AbortSignal;
    release(): Promise<void>;
    #private;
}
export class Lock {
    static acquire(nodes: Nodes, name: string, stored: Stored, { ttl, signal }: {
        ttl: number;
        signal?: AbortSignal;
    }): Promise<Lock>;
    private constructor();
    key: string;
    signal: AbortSignal;
    get revision(): number;
    get held(): boolean;
    fence(): import("./store.js").Operation;
    release(): Promise<void>;
    #private;
}
export type Nodes = import("./nodes.js").Nodes;
export type Stored = import("./encoding.js").Stored;

export class Hold {
    static start(nodes: Nodes, key: string, value: Encoded, { ttl, timeout, signal }: {
        ttl: number;
        timeout: number;
        signal?: AbortSignal;
    }): Promise<Hold>;
    private constructor();
    key: string;
    signal: AbortSignal;
    release(): Promise<void>;
    #private;
}
export class Lock {
    static acquire(nodes: Nodes, name: string, value: Encoded, { ttl, wait, signal }: {
        ttl: number;
        wait: boolean;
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
export type Encoded = import("./values.js").Encoded;

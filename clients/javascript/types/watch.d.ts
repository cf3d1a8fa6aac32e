export class Watch {
    constructor(nodes: import("./nodes.js").Nodes, match: string, patience?: number);
    run(apply: (update: Update) => void, warn: (reason: string) => void): Promise<void>;
    followRequests(): void;
    close(): void;
    #private;
}
export type Update = {
    changes: Map<string, import("./encoding.js").Stored | undefined>;
    complete: boolean;
    revision: number;
    cluster: string;
    stale: string;
};

export const arriving: "values are still arriving";
export const late: "this process is too far behind the node";
export class Stream {
    constructor(nodes: import("./nodes.js").Nodes, patterns: string[], { initial, position, everyChange, prev, maxSilence, quiet, timeout, merges, }?: {
        initial?: boolean | undefined;
        position?: string | undefined;
        everyChange?: boolean | undefined;
        prev?: boolean | undefined;
        maxSilence?: number | undefined;
        quiet?: boolean | undefined;
        timeout?: number | undefined;
        merges?: boolean | undefined;
    });
    persistent: boolean;
    problem: string;
    replaying: boolean;
    expires: number;
    get closed(): boolean;
    get stale(): string;
    get lastReceived(): number;
    step(apply: (update: Update) => void): Promise<void>;
    refresh(): void;
    followRequests(): void;
    close(): void;
    #private;
}
export type Change = {
    op: "put" | "delete" | "expire";
    key: string;
    value?: string;
    base64?: string;
    revision: number;
    time?: string;
    type?: import("./values.js").Type;
    spelling?: string;
    blank?: boolean;
    prev_value?: string;
    prev_base64?: string;
    prev_purged?: boolean;
};
export type Update = {
    changes: Change[];
    complete: boolean;
    reset: boolean;
    revision: number;
    cluster: string;
    stale: string;
    expires: number;
};
export type Connection = {
    node: import("./nodes.js").Node;
    attempt: Attempt;
    clock: NodeClock;
    updates?: AsyncGenerator<Update | undefined, any, any> | undefined;
    overdue: () => number;
    thawed?: boolean | undefined;
    linger: number;
    staleSince?: number | undefined;
    interrupted?: boolean | undefined;
};
import { Attempt } from "./nodes.js";
declare class NodeClock {
    waited: number;
    convert(elapsed: number): number;
    isSuspect(caughtUp: number, limit: number): boolean;
    #private;
}
export {};

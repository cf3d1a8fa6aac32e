export function hostName(): string;
export function checksum({ key, revision, time }: import("./stream.js").Change): number;
export class Reporter {
    constructor(nodes: import("./nodes.js").Nodes, prefix: string, name: string | undefined, match: string);
    send(digest: string, revision: number, rejection: string | undefined): void;
    close(): Promise<void>;
    #private;
}

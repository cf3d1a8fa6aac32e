export function hostName(): string;
export function checksum({ key, revision, time }: import("./stream.js").Change): number;
export class Digest {
    constructor(layers: number);
    add({ layer, checksum }: import("./layers.js").Value, sign?: number): void;
    toString(): string;
    #private;
}
export class Reporter {
    constructor(nodes: import("./nodes.js").Nodes, prefix: string, name: string | undefined, patterns: string[]);
    send(digest: string, revision: number, rejection: string | undefined): void;
    applying(addsKeys: boolean): void;
    close(): Promise<void>;
    #private;
}

export class Cache {
    constructor(path: string, layers: Layers, urls: string[]);
    saved: Snapshot | undefined;
    foreign: Snapshot | undefined;
    failures: number;
    confirmed: number;
    outage: string;
    file: CacheFile;
    load(): Promise<void>;
    get isPending(): boolean;
    identify(cluster: string): Snapshot | undefined;
    warnIfForeign(): void;
    reject(reason: string): void;
    accept(state: Snapshot, instead: string): void;
    explain(problem: string): string;
    #private;
}
export type Layers = import("./layers.js").Layers;
export type Value = import("./layers.js").Value;
export type Snapshot = {
    values: Map<string, Value>;
    revision: number;
    cluster: string;
    digest?: string | undefined;
    confirmed?: number | undefined;
    saved?: number | undefined;
    servers?: string[] | undefined;
};
declare class CacheFile {
    constructor(path: string, layers: Layers, servers: string[]);
    disputed: boolean;
    path: string;
    servers: string[];
    load(): Promise<Snapshot | undefined>;
    save(state: Snapshot): void;
    flush(): Promise<void>;
    close(): Promise<void>;
    #private;
}
export {};

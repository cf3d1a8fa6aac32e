export function describeSaved({ revision, saved }: Snapshot): string;
export class Cache {
    constructor(path: string, match: string);
    path: string;
    load(): Promise<Snapshot | undefined>;
    save(state: Snapshot): void;
    flush(): Promise<void>;
    close(): Promise<void>;
    #private;
}
export type Value = {
    stored: import("./encoding.js").Stored;
    revision: number;
    checksum: number;
};
export type Snapshot = {
    values: Map<string, Value>;
    revision: number;
    cluster: string;
    digest?: string | undefined;
    confirmed?: number | undefined;
    saved?: number | undefined;
};

export function holdsSealed(stored: Stored): boolean;
export class Opener {
    constructor(layers: import("./layers.js").Layers, openSealed: OpenSealed | undefined);
    failure: Rejection | undefined;
    open(values: Map<string, Value>): Promise<Map<string, import("./layers.js").Value>>;
    explain(error: any, changed: string[]): Rejection;
    #private;
}
export type Stored = import("./encoding.js").Stored;
export type Value = import("./layers.js").Value;
export type OpenSealed = (key: string, value: string) => Stored | Promise<Stored>;
export type Rejection = {
    reason: string;
    logged: string;
    stack?: string | undefined;
};

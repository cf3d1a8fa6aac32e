export function withForm(value: Value, { type, spelling, blank }: Form): Value;
export function sameContent(a: Value | undefined, b: Value | undefined): boolean;
export function mayBeMap(stored: Stored, type: Form["type"]): boolean;
export const sealedPrefix: "watchcast-sealed:";
export class Layers {
    constructor(match: string | readonly string[]);
    patterns: string[];
    toString(): string;
    layerOf(subject: string): number;
    find(values: Map<string, Value>, name: string): Value | undefined;
    storedKey(values: Map<string, Value>, name: string): string;
    nameOf(key: string, { layer }: Value): string;
    shows(values: Map<string, Value>, key: string): boolean;
    emptyLayers(values: Map<string, Value>): string[];
    merge(values: Map<string, Value>): Map<string, Value>;
    affected(values: Map<string, Value>, changes: Map<string, Value | undefined>): string[];
    decode(values: Map<string, Value>, typed: boolean): State;
    #private;
}
export type Stored = import("./encoding.js").Stored;
export type Form = {
    type?: import("./values.js").Type;
    spelling?: string;
    blank?: boolean;
    openedMap?: boolean;
};
export type Value = {
    stored: Stored;
    revision: number;
    layer: number;
    checksum: number;
} & Form;
export type State = Map<string, any> & {
    storedKey(name: string): string;
};

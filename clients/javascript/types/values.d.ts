export function decode(stored: Stored, typed: boolean, type?: NewType | undefined): any;
export function encode(value: unknown, typed: boolean, type?: NewType | undefined): Encoded;
export const types: string[];
export type Stored = import("./encoding.js").Stored;
export type Type = "string" | "json" | "bare";
export type NewType = Type | "none";
export type Encoded = {
    stored: Stored;
    type?: NewType;
};

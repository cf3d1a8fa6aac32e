export function subjectForm(key: string): string;
export function pathForm(key: string): string;
export function canonical(pattern: string): string;
export function checkPattern(match: unknown): string;
export function keyOf({ key }: {
    key: string;
}): string;
export function storedOf({ value, base64 }: {
    value?: string;
    base64?: string;
}): Stored | undefined;
export function toBytes(stored: Stored): Uint8Array;
export function same(a: Stored | undefined, b: Stored | undefined): boolean;
export function toBinary(stored: Stored): string;
export function toBase64(stored: Stored): string;
export function parseDuration(text: string | null | undefined): number | undefined;
export type Stored = string | Uint8Array;

export function fromResponse(url: string, status: number, body: string, secret?: string | undefined, hint?: string): WatchcastError & {
    status: number;
};
export function isFromProxy(error: any): boolean;
export function isRemembered(error: any): boolean;
export function isOutage(error: any): boolean;
export function describe(url: string, error: any): string;
export function redact(url: string): string;
export function checkOptions<T extends object>(options: T, known: string[]): T;
export class WatchcastError extends Error {
    status: number;
}
export class BadRequest extends WatchcastError {
}
export class Unauthorized extends WatchcastError {
}
export class Forbidden extends WatchcastError {
}
export class NotFound extends WatchcastError {
}
export class Conflict extends WatchcastError {
}
export class Gone extends WatchcastError {
}
export class TooLarge extends WatchcastError {
}
export class QuotaExceeded extends WatchcastError {
}
export class Unavailable extends WatchcastError {
}
export class Rejected extends Unavailable {
}
export class UnknownOutcome extends WatchcastError {
}
export class LockHeld extends WatchcastError {
}
export class LockLost extends WatchcastError {
}
export const late: 428;
export type Kinds = Record<number, typeof WatchcastError>;

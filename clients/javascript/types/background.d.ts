export function sleep(time: number, signal?: AbortSignal | undefined): Promise<void>;
export function waitAtMost(time: number, work: Promise<unknown> | undefined): Promise<void>;
export const maxDelay: number;
export class Backoff {
    constructor({ first, urgent }?: {
        first?: number | undefined;
        urgent?: number | undefined;
    });
    reset(): void;
    fail(): void;
    get remaining(): number;
    #private;
}
export class ProblemLog {
    constructor(problem: string, recovery: string);
    fail(reason: string, kind?: string): void;
    recover(): void;
    #private;
}
export class StreamLog {
    constructor(match: string);
    fail(reason: string): void;
    recover(): void;
    close(): void;
    #private;
}

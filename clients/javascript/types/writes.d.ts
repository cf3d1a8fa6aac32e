export class Clock {
    reading: Reading | undefined;
    observe(headers: Headers): boolean;
}
export class Write {
    constructor(clock: Clock, timeout: number);
    deadline: number;
    get open(): boolean;
    needsReading(body?: string | Uint8Array): boolean;
    startAttempt(): {
        "Watch-Window": string;
    };
    rejected(): void;
    decided(): void;
    startOver(): void;
    redate(): boolean;
    #private;
}
export class AbandonedWrites {
    add(keys: string[], write: Write, attempts: Promise<unknown>): void;
    settle(keys: string[], signal?: AbortSignal | undefined): Promise<void> | undefined;
    #private;
}
export type Abandoned = {
    keys: Set<string>;
    deadline: number;
    settled: Promise<void>;
};
declare class Reading {
    constructor(era: string, time: number);
    era: string;
    time: number;
    get age(): number;
    atLeast(monotonic: number): number;
    #private;
}
export {};

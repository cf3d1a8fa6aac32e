export const clientOptions: string[];
export class Nodes {
    constructor(urls: string | string[], { token, user, password, author, ...init }: Options);
    clock: Clock;
    abandoned: AbandonedWrites;
    get size(): number;
    get urls(): string[];
    get current(): Node;
    isCurrent({ endpoint, address }: Node): boolean;
    roundAfter(node: Node): Promise<Node[]>;
    leave({ endpoint, address }: Node, error: any, lasting: boolean): Promise<void>;
    send({ endpoint, address }: Node, path: string, request: Request, attempt: Attempt): Promise<Response>;
    request<T>(path: string, request: Request, limits: Limits, parse: (body: Uint8Array, headers: Headers) => T, write?: import("./writes.js").Write | undefined): Promise<T>;
    #private;
}
export class Attempt {
    constructor(maxSilence: number, outer?: AbortSignal | undefined);
    signal: AbortSignal;
    lastReceived: number;
    hasReading: boolean;
    forgotten: boolean;
    maxSilence: number;
    read(response: Response): AsyncGenerator<Uint8Array, void, unknown>;
    end: () => void;
    restart(): void;
    #private;
}
export type OwnOptions = {
    token?: string | undefined;
    user?: string | undefined;
    password?: string | undefined;
    timeout?: number | null | undefined;
    typed?: boolean | undefined;
    author?: string | undefined;
};
export type Options = OwnOptions & RequestInit;
export type Patience = {
    silence: number;
    entering?: boolean;
};
export type Limits = {
    timeout: number;
    maxSilence: number;
    signal?: AbortSignal | undefined;
    finish?: boolean | undefined;
    backoff?: Backoff | undefined;
    patience?: Patience | undefined;
    unordered?: boolean | undefined;
};
export type Request = {
    method?: string;
    headers?: Record<string, string>;
    body?: string | Uint8Array;
};
export type Node = {
    endpoint: Endpoint;
    address: string | undefined;
};
import { Clock } from "./writes.js";
import { AbandonedWrites } from "./writes.js";
import { Backoff } from "./background.js";
import { Endpoint } from "./endpoint.js";

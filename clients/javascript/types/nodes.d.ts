export function sleep(time: number, signal?: AbortSignal | undefined): Promise<void>;
export function jitter(pause: number): number;
export class Nodes {
    constructor(urls: string | string[], { token, user, password, author, ...init }: Options);
    urls: string[];
    current: string;
    leave(url: string): void;
    send(url: string, path: string, request: Request, attempt: Attempt): Promise<Response>;
    request(path: string, request: Request, { timeout, patience, signal }: Limits): Promise<{
        headers: Headers;
        body: Uint8Array;
    }>;
    #private;
}
export class Attempt {
    constructor(patience: number, outer?: AbortSignal | undefined);
    signal: AbortSignal;
    patience: number;
    read(response: Response): AsyncGenerator<Uint8Array, void, unknown>;
    end: () => void;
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
export type Limits = {
    timeout: number;
    patience: number;
    signal?: AbortSignal | undefined;
};
export type Request = {
    method?: string;
    headers?: Record<string, string>;
    body?: string | Uint8Array;
};

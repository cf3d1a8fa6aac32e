export function copyHeaders(headers?: HeadersInit | undefined): Headers;
export class Login {
    constructor(headers: Headers, { token, user, password }: {
        token?: string;
        user?: string;
        password?: string;
    });
    error(url: string, status: number, body: string): import("./errors.js").WatchcastError & {
        status: number;
    };
    #private;
}

export class Endpoint {
    constructor(url: string);
    size: number;
    url: string;
    get address(): string | undefined;
    refresh(): void;
    addresses(): Promise<string[]>;
    checkDNS(): Promise<void>;
    leave(address: string | undefined, failure: "stuck" | "refused" | "other"): Promise<void>;
    route(address: string | undefined, dispatcher?: any): {
        dispatcher?: undefined;
    } | {
        dispatcher: {
            dispatch: (request: any, handler: unknown) => boolean;
        };
    };
    #private;
}

export class Endpoint {
    constructor(url: string);
    size: number;
    address: string | undefined;
    url: string;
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

export class Window {
    run<T>(timeout: number, signal: AbortSignal | undefined, request: (timeout: number) => Promise<T>): Promise<T>;
    #private;
}
export type Waiter = {
    latest: number;
    resolve: () => void;
    reject: (reason: unknown) => void;
    leaveGroup?: (() => void) | undefined;
};

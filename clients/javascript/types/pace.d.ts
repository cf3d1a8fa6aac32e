export function pace(): Promise<void>;
export function afterPoll(callback: () => void): void;

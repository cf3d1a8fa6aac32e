export function pace(): Promise<void>;

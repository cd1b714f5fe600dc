/** The addresses of nodes. */
/** Normalizes an address. Errors do not quote it, because it may contain a password. */
export declare function baseUrl(address: string, index: number): string;

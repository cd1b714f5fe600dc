/** `galoo` as Node.js resolves it: the exports of index.ts, with call streams. Browsers never load this module. */
import { Game } from "./game.js";
import { type ConnectOptions } from "./transport.js";
export * from "./index.js";
/** Returns a client for one game, given the HTTP addresses of one or more nodes. Sends no request. */
export declare function connect(addresses: string | readonly string[], options: ConnectOptions): Game;

/** The game client for browsers: events that survive a crash and days offline. Start with {@link openClient}. */
export { type GameClient, openClient } from "./client/game-client.js";
export type { ClientError, ClientErrorCode, ClientOptions } from "./client/options.js";
export { GalooError } from "./errors.js";
export { float, type JsonObject, type JsonValue } from "./json.js";

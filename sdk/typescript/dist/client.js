/** The game client for browsers: events that survive a crash and days offline. Start with {@link openClient}. */
export { openClient } from "./client/game-client.js";
export { GalooError } from "./errors.js";
export { float } from "./json.js";

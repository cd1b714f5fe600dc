/**
 * Player tokens: XXH3-64 with seed 0 and the default secret, after `doc/xxhash_spec.md` of the xxHash project.
 *
 * Only the algorithms for inputs of 1 to 240 bytes are implemented.
 */
/** Returns the token of a player id, or undefined if the id is empty or longer than 240 bytes. */
export declare function tokenOf(playerId: string): bigint | undefined;

/**
 * Player tokens: XXH3-64 with seed 0 and the default secret, after `doc/xxhash_spec.md` of the xxHash project.
 *
 * Only the algorithms for inputs of 1 to 240 bytes are implemented.
 */
const ID_BYTES_MAX = 240;
const PRIME64_1 = 0x9e3779b185ebca87n;
const PRIME64_2 = 0xc2b2ae3d27d4eb4fn;
const PRIME64_3 = 0x165667b19e3779f9n;
const PRIME_MX1 = 0x165667919e3779f9n;
const PRIME_MX2 = 0x9fb21c651e98df25n;
/** The first 136 bytes of the default secret. Only longer inputs use the rest. */
const SECRET_HEX = "b8fe6c3923a44bbe7c01812cf721ad1cded46de9839097db7240a4a4b7b3671fcb79e64eccc0e578825ad07dccff7221" +
    "b8084674f743248ee03590e6813a264c3c2852bb91c300cb88d0658b1b532ea371644897a20df94e3819ef46a9deacd8" +
    "a8fa763fe39c343ff9dcbbc7c70b4f1d8a51e04bcdb45931c89f7ec9d9787364eac5ac8334d3ebc3";
const SECRET = new DataView(Uint8Array.from(SECRET_HEX.match(/../g) ?? [], (byte) => parseInt(byte, 16)).buffer);
const encoder = new TextEncoder();
/** Returns the token of a player id, or undefined if the id is empty or longer than 240 bytes. */
export function tokenOf(playerId) {
    const { buffer, byteOffset, length } = encoder.encode(playerId);
    if (length === 0 || length > ID_BYTES_MAX)
        return undefined;
    const data = new DataView(buffer, byteOffset, length);
    if (length <= 3)
        return hash1To3(data, length);
    if (length <= 8)
        return hash4To8(data, length);
    if (length <= 16)
        return hash9To16(data, length);
    return hash17To240(data, length);
}
function hash1To3(data, length) {
    const byte = (offset) => data.getUint8(offset);
    const combined = byte(length - 1) | (length << 8) | (byte(0) << 16) | (byte(length >> 1) << 24);
    let value = read32(SECRET, 0) ^ read32(SECRET, 4) ^ BigInt(combined >>> 0);
    value = wrap((value ^ (value >> 33n)) * PRIME64_2);
    value = wrap((value ^ (value >> 29n)) * PRIME64_3);
    return value ^ (value >> 32n);
}
function hash4To8(data, length) {
    const combined = read32(data, length - 4) | (read32(data, 0) << 32n);
    let value = read64(SECRET, 8) ^ read64(SECRET, 16) ^ combined;
    value = wrap((value ^ rotateLeft(value, 49n) ^ rotateLeft(value, 24n)) * PRIME_MX2);
    value = wrap((value ^ ((value >> 35n) + BigInt(length))) * PRIME_MX2);
    return value ^ (value >> 28n);
}
function hash9To16(data, length) {
    const low = read64(SECRET, 24) ^ read64(SECRET, 32) ^ read64(data, 0);
    const high = read64(SECRET, 40) ^ read64(SECRET, 48) ^ read64(data, length - 8);
    // Big-endian reads give `low` with its bytes reversed.
    const swapped = SECRET.getBigUint64(24) ^ SECRET.getBigUint64(32) ^ data.getBigUint64(0);
    return avalanche(BigInt(length) + swapped + high + foldedProduct(low, high));
}
function hash17To240(data, length) {
    let total = BigInt(length) * PRIME64_1;
    if (length <= 128) {
        for (let i = 0; 32 * i < length; i++) {
            total += mix(data, 16 * i, 32 * i) + mix(data, length - 16 * i - 16, 32 * i + 16);
        }
        return avalanche(total);
    }
    for (let i = 0; i < 8; i++)
        total += mix(data, 16 * i, 16 * i);
    total = avalanche(total);
    for (let i = 8; i < length >> 4; i++)
        total += mix(data, 16 * i, 16 * (i - 8) + 3);
    return avalanche(total + mix(data, length - 16, 119));
}
function mix(data, offset, secretOffset) {
    const low = read64(data, offset) ^ read64(SECRET, secretOffset);
    const high = read64(data, offset + 8) ^ read64(SECRET, secretOffset + 8);
    return foldedProduct(low, high);
}
function foldedProduct(left, right) {
    const product = left * right;
    return wrap(product) ^ (product >> 64n);
}
function avalanche(sum) {
    let value = wrap(sum);
    value = wrap((value ^ (value >> 37n)) * PRIME_MX1);
    return value ^ (value >> 32n);
}
function rotateLeft(value, bits) {
    return wrap(value << bits) | (value >> (64n - bits));
}
function wrap(value) {
    return BigInt.asUintN(64, value);
}
function read32(data, offset) {
    return BigInt(data.getUint32(offset, true));
}
function read64(data, offset) {
    return data.getBigUint64(offset, true);
}

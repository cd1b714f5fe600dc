/** The parser of HTTP responses, with input that arrives in pieces of every size. */

import assert from "node:assert/strict";
import { test } from "node:test";

import { ResponseReader } from "../src/response-reader.js";

const OK = "HTTP/1.1 200 OK\r\n";
const CHUNKED = `${OK}Transfer-Encoding: Chunked\r\n\r\n`;

/** Returns the reader of a response, and the number of bytes after which it was complete. */
function read(wire: string, pieceBytes: number): [ResponseReader, number | undefined] {
  const reader = new ResponseReader();
  const bytes = Buffer.from(wire);
  for (let offset = 0; offset < bytes.length; offset += pieceBytes) {
    const piece = bytes.subarray(offset, offset + pieceBytes);
    const isComplete = reader.feed(piece);
    // The pool reuses its buffer.
    piece.fill(0);
    if (isComplete) return [reader, offset + piece.length];
  }
  return [reader, undefined];
}

test("a response ends at its last byte, however it is split", () => {
  const cases: [wire: string, status: number, body: string, keepsAlive: boolean][] = [
    [`${OK}content-LENGTH:  4 \r\n\r\né\r\n`, 200, "é\r\n", true],
    ["HTTP/1.1 404\r\nContent-Length: 0\r\n\r\n", 404, "", true],
    [`${CHUNKED}1;a=b\r\nx\r\n0A\r\n0123456789\r\n0\r\nConnection: close\r\n\r\n`, 200, "x0123456789", true],
    [`HTTP/1.1 100 Continue\r\n\r\nHTTP/1.1 103 \r\nContent-Length: 9\r\n\r\n${CHUNKED}0\r\n\r\n`, 200, "", true],
    ["HTTP/1.1 204 No Content\r\n\r\n", 204, "", true],
    ["HTTP/1.1 304 Not Modified\r\nContent-Length: 5\r\n\r\n", 304, "", false],
    [`${OK}Connection: a\r\nConnection: Close\r\nContent-Length: 1\r\n\r\nx`, 200, "x", false],
    ["HTTP/1.0 200 OK\r\nContent-Length: 1\r\n\r\nx", 200, "x", false],
  ];
  for (const [wire, ...expected] of cases) {
    const bytes = Buffer.byteLength(wire);
    for (let pieceBytes = 1; pieceBytes <= bytes; pieceBytes++) {
      const [reader, end] = read(wire, pieceBytes);
      assert.deepEqual([end, reader.status, reader.body().toString(), reader.keepsAlive], [bytes, ...expected], wire);
    }
    assert.equal(read(`${wire}H`, bytes + 1)[0].keepsAlive, false);
  }
});

test("a response with an ambiguous end or excessive headers is invalid", () => {
  const cases = [
    "-ERR unknown command",
    "HTTP/1.1 20 OK\r\n",
    "HTTP/1.1 101 Switching Protocols\r\n\r\n",
    `${OK}\n`,
    `${OK}A: b\rContent-Length: 1\r\n`,
    `${OK}Content-Length : 1\r\n`,
    `${OK}A: b\r\n Content-Length: 1\r\n`,
    `${OK}Content-Length: -1\r\n\r\n`,
    `${OK}Content-Length: 1\r\nContent-Length: 2\r\n\r\n`,
    `${OK}Content-Length: 1\r\nTransfer-Encoding: chunked\r\n\r\n`,
    `${OK}Transfer-Encoding: gzip\r\n\r\n`,
    `${CHUNKED}0x1\r\n`,
    `${CHUNKED}1\r\nxy\r\n`,
    `${OK}A: ${"b".repeat(128 << 10)}`,
    "HTTP/1.1 100 Continue\r\n\r\n".repeat(6_000),
  ];
  for (const wire of cases) {
    for (const pieceBytes of [3, wire.length]) assert.throws(() => read(wire, pieceBytes), SyntaxError, wire);
  }
});

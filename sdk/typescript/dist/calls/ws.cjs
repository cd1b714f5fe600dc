"use strict";
/** The package `ws`. Unlike `import`, `require` also searches `NODE_PATH`, and bundlers follow it all the same. */
const WebSocket = require("ws");
module.exports = WebSocket;

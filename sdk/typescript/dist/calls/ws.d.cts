/** The package `ws`. Unlike `import`, `require` also searches `NODE_PATH`, and bundlers follow it all the same. */
import WebSocket = require("ws");
export = WebSocket;

"""Verifies and prints the webhook requests of Galoo's sinks and alerts.

Usage: WEBHOOK_SECRET=whsec_... python3 webhook_receiver.py PORT

Port 0 selects a free port, and reports it on standard error.
"""

import base64
import hmac
import http.server
import os
import sys
import time

KEY = base64.b64decode(os.environ["WEBHOOK_SECRET"].removeprefix("whsec_"))
AGE_SECONDS_MAX = 300
BODY_BYTES_MAX = 4 << 20


def is_authentic(message_id: str, timestamp: str, signatures: str, body: bytes) -> bool:
    """Returns whether a request has a valid signature and is too recent to be a replay."""
    expected = b"v1," + base64.b64encode(hmac.digest(KEY, f"{message_id}.{timestamp}.".encode() + body, "sha256"))
    is_signed = any(hmac.compare_digest(expected, signature) for signature in signatures.encode().split())
    return is_signed and abs(time.time() - int(timestamp)) <= AGE_SECONDS_MAX


class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        body = self.rfile.read(max(0, min(int(self.headers.get("content-length", "0")), BODY_BYTES_MAX)))
        message_id, timestamp, signatures = (
            self.headers.get(f"webhook-{n}", "") for n in ("id", "timestamp", "signature")
        )
        is_accepted = is_authentic(message_id, timestamp, signatures, body)
        if is_accepted:
            # A real receiver stores the message before it responds, and skips ids that it has stored already.
            print(body.decode(), flush=True)
        self.send_response(204 if is_accepted else 401)
        self.end_headers()


if __name__ == "__main__":
    port = int(sys.argv[1])
    server = http.server.HTTPServer(("127.0.0.1", port), Handler)
    if port == 0:
        print(f"Listening on http://127.0.0.1:{server.server_port}", file=sys.stderr, flush=True)
    server.serve_forever()

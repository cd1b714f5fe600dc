"""HTTP/1.1 messages, without I/O: addresses, the bytes of a request, and a reader of one response."""

import ipaddress
import posixpath
import re
import zlib
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import quote, urlsplit

import httptools

from ._errors import GalooError

# The bytes of headers, trailers and interim responses that may arrive without a byte of the body.
HEAD_BYTES_MAX = 128 << 10
# After decompression. A node's largest response is a SQL result of 64 MiB.
BODY_BYTES_MAX = 512 << 20

_PRINTABLE = bytes(range(0x20, 0x7F))
_PORTS = {"http": 80, "https": 443}
# Makes zlib accept both the `gzip` and the `deflate` encoding.
_ZLIB_ANY_HEADER = zlib.MAX_WBITS | 32


class TransportError(Exception):
    """An attempt ended without a complete response. The node may have received the request."""


class ConnectError(TransportError):
    """An attempt got no connection, so nothing was sent."""


class Address(NamedTuple):
    """The base URL of a node or a proxy, in ASCII."""

    scheme: str
    host: str
    port: int
    authority: str
    """The value of the `Host` header."""
    prefix: str
    """The start of every request's path, without a trailing slash."""

    def url(self, path: str) -> str:
        """Returns the URL of a path."""
        return f"{self.scheme}://{self.authority}{self.prefix}{path}"


def parse_address(url: str) -> Address:
    """Parses an absolute URL. The error messages omit it, because it may contain a password."""
    try:
        # `urlsplit` would silently remove line breaks.
        if re.search(r"[\x00-\x1f\x7f]", url):
            raise ValueError("control character")
        parts = urlsplit(url)
        port = parts.port
        host = _ascii_host(parts.hostname or "")
        prefix = quote(parts.path, safe="%/!$&'()*+,;=:@[\\]^|")
    except ValueError:
        raise GalooError("an address is not a valid URL; use the form http://HOST:PORT") from None
    if parts.scheme not in _PORTS or not host or parts.username or parts.password or parts.query or parts.fragment:
        raise GalooError("an address must have the form http://HOST:PORT or https://HOST:PORT, without credentials")

    authority = f"[{host}]" if ":" in host else host
    if port is None:
        port = _PORTS[parts.scheme]
    elif port != _PORTS[parts.scheme]:
        authority += f":{port}"
    if not {".", ".."}.isdisjoint(prefix.split("/")):
        prefix = posixpath.normpath(prefix)
    return Address(parts.scheme, host, port, authority, prefix.rstrip("/"))


def _ascii_host(host: str) -> str:
    if not host.isascii():
        # The standard library implements IDNA 2003, which maps some names to other hosts. The import is slow.
        import idna

        return idna.encode(host).decode()
    if ":" in host or re.fullmatch(r"[0-9]+(\.[0-9]+){3}", host):
        ipaddress.ip_address(host)
    return host


@dataclass(slots=True)
class Request:
    """The step that sends a request, within `timeout` seconds. Its result is a `Response` or a `TransportError`."""

    method: str
    address: Address
    path: str
    headers: dict[str, str] = field(repr=False)
    body: bytes = field(repr=False)
    timeout: float

    def encode(self) -> bytes:
        """Returns the bytes to send. Raises if a value could end its line, and so add a header or a request."""
        lines = [
            f"{self.method} {self.address.prefix}{self.path} HTTP/1.1",
            f"Host: {self.address.authority}",
            "User-Agent: galoo-python",
        ]
        for name, value in self.headers.items():
            lines.append(f"{name}: {value}")
        if self.body or self.method in ("POST", "PUT"):
            lines.append(f"Content-Length: {len(self.body)}")

        text = "".join(lines)
        # This is several times quicker than `isprintable`.
        if not text.isascii() or text.encode().translate(None, _PRINTABLE):
            raise GalooError("the path and the headers of a request must consist of printable ASCII characters")
        return "\r\n".join(lines).encode() + b"\r\n\r\n" + self.body


@dataclass(slots=True)
class Response:
    """A complete HTTP response. `route` is its `Galoo-Route` header, or empty."""

    status: int
    body: bytes
    route: str = ""
    offers_numbered_keys: bool = False


class ResponseReader:
    """Parses the response to one request. httptools calls the methods whose names start with `on_`."""

    def __init__(self) -> None:
        self.status = 0
        """0 until the headers of the final response have arrived."""
        self.is_complete = False
        self.keeps_alive = False
        """Whether the server accepts another request, and has sent nothing after the response."""
        self._route = ""
        self._offers_numbered_keys = False
        self._is_framed = False
        self._has_ended = False
        self._decompressor: zlib._Decompress | None = None
        self._head_bytes = 0
        self._body_bytes = 0
        self._body: list[bytes] = []
        self._undecoded: list[bytes] = []
        self.on_body = self._undecoded.append
        self._parser = httptools.HttpResponseParser(self)

    def feed(self, data: bytes | memoryview) -> None:
        """Parses received bytes. Empty `data` is the end of the connection. Must not follow completion or an error."""
        if not data:
            # Without a length or chunks, only the end of the connection ends the body.
            if not self.status or self._is_framed:
                raise TransportError("the connection was closed before the response was complete")
            self._has_ended = True
        else:
            self._parse(data)

        if self._undecoded:
            self._head_bytes = 0
            self._decode()
        else:
            self._head_bytes += len(data)
            if self._head_bytes > HEAD_BYTES_MAX:
                raise TransportError(f"the response has more than {HEAD_BYTES_MAX} bytes of headers")

        if self._has_ended:
            self.is_complete = True
            # The parser refers to this object, and only the garbage collector would free the cycle.
            del self._parser

    def take(self) -> bytes:
        """Removes and returns the part of the body that has arrived."""
        body = b"".join(self._body)
        self._body.clear()
        self._body_bytes = 0
        return body

    def response(self) -> Response:
        """Returns the complete response."""
        assert self.is_complete
        return Response(self.status, self.take(), self._route, self._offers_numbered_keys)

    def on_message_begin(self) -> None:
        if self._has_ended:
            raise httptools.HttpParserError("a second response")

    def on_header(self, name: bytes, value: bytes) -> None:
        if self.status:
            # This is a trailer.
            return
        name = name.lower()
        if name == b"content-length" or (name == b"transfer-encoding" and b"chunked" in value.lower()):
            self._is_framed = True
        elif name == b"galoo-route":
            self._route = value.decode("latin-1")
        elif name == b"galoo-numbered-keys":
            self._offers_numbered_keys = value.strip() == b"1"
        elif name == b"content-encoding" and value.strip().lower() in (b"gzip", b"deflate"):
            self._decompressor = zlib.decompressobj(_ZLIB_ANY_HEADER)

    def on_headers_complete(self) -> None:
        status = self._parser.get_status_code()
        # An interim response, such as 103, precedes the final one.
        if status >= 200:
            self.status = status
            self.keeps_alive = self._parser.should_keep_alive()

    def on_message_complete(self) -> None:
        self._has_ended = self.status != 0

    def _parse(self, data: bytes | memoryview) -> None:
        try:
            self._parser.feed_data(data)
        except (httptools.HttpParserError, httptools.HttpParserUpgrade) as error:
            # httptools also wraps the exception of a signal handler that ran in a callback, such as KeyboardInterrupt.
            cause = error.__context__ if isinstance(error, httptools.HttpParserCallbackError) else None
            if cause is not None and not isinstance(cause, httptools.HttpParserError):
                raise cause from None
            self.keeps_alive = False
            if not self._has_ended:
                raise TransportError(f"invalid HTTP response: {error}") from None

    def _decode(self) -> None:
        data = b"".join(self._undecoded)
        self._undecoded.clear()
        if self._decompressor:
            try:
                # zlib would keep all bytes after the end of the compressed data.
                if self._decompressor.eof:
                    raise zlib.error("bytes follow the end")
                data = self._decompressor.decompress(data, BODY_BYTES_MAX + 1 - self._body_bytes)
            except zlib.error as error:
                raise TransportError(f"invalid compressed response: {error}") from None
        self._body_bytes += len(data)
        if self._body_bytes > BODY_BYTES_MAX:
            raise TransportError(f"the response exceeds {BODY_BYTES_MAX} bytes")
        self._body.append(data)

"""TLS settings and credentials. No error message contains a secret."""

import base64
import functools
import ipaddress
import os
import re
import ssl
from collections.abc import Sequence

import certifi

from ._errors import GalooError
from ._http import Address

type FilePath = str | os.PathLike[str]

VISIBLE_ASCII = re.compile(r"[!-~]+")


@functools.cache
def _default_tls() -> ssl.SSLContext:
    # Loading the root certificates takes tens of milliseconds, so clients share them.
    if file := os.environ.get("SSL_CERT_FILE"):
        context = ssl.create_default_context(cafile=file)
    elif directory := os.environ.get("SSL_CERT_DIR"):
        context = ssl.create_default_context(capath=directory)
    else:
        context = ssl.create_default_context(cafile=certifi.where())
    context.load_default_certs()
    return context


def tls_context(tls: ssl.SSLContext | str | bool | None, ca_file: FilePath | None) -> ssl.SSLContext:
    """Returns the caller's context, one that trusts only `ca_file`, or one with the public and the system's roots."""
    if ca_file is None:
        # Untyped programs may pass True, or the path of a file or directory with CA certificates.
        if not tls or tls is True:
            return _default_tls()
        if not isinstance(tls, str):
            return tls
        return ssl.create_default_context(capath=tls) if os.path.isdir(tls) else ssl.create_default_context(cafile=tls)
    if tls is not None:
        raise GalooError("give either tls or ca_file")
    try:
        context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        context.load_verify_locations(ca_file)
    except OSError as error:
        raise GalooError(f"cannot load the CA certificate {os.fspath(ca_file)!r}: {error}") from None
    return context


def tls_hint(error: BaseException | None) -> str | None:
    """Returns advice if a connection failed because of TLS settings, which a retry on that node does not change."""
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            return "check ca_file, and that the node's certificate names this host"
        if isinstance(error, ssl.SSLError) and re.search("WRONG_VERSION_NUMBER|RECORD_LAYER_FAILURE", str(error)):
            return "a node without --certs-dir accepts only http://"
        error = error.__cause__ or error.__context__
    return None


def _is_exposed(address: Address) -> bool:
    if address.scheme == "https" or address.host == "localhost":
        return False
    try:
        return not ipaddress.ip_address(address.host).is_loopback
    except ValueError:
        return True


class Credentials:
    """The authorization of a client's requests."""

    def __init__(self, api_key: str | None, auth: tuple[str, str] | None, allows_plaintext: bool) -> None:
        if api_key is not None and auth is not None:
            raise GalooError("give either api_key or auth")
        if api_key is not None and not VISIBLE_ASCII.fullmatch(api_key):
            raise GalooError("the API key must consist of visible ASCII characters; check for a trailing newline")
        self.headers = {"Authorization": f"Bearer {api_key}"} if api_key else basic(auth) if auth else {}
        self._allows_plaintext = allows_plaintext

    def check_encrypted(self, addresses: Sequence[Address]) -> None:
        """Raises if credentials that are sent to one of the addresses would cross the network in plaintext."""
        for address in addresses:
            if _is_exposed(address) and not self._allows_plaintext:
                fix = "use https://, or pass allow_plaintext_credentials=True"
                raise GalooError(f"credentials are not sent to {address.host} without TLS; {fix}")


def basic(auth: tuple[str, str]) -> dict[str, str]:
    """Returns the header for a user and a password."""
    user, password = auth
    if ":" in user:
        raise GalooError("a user whose name contains a colon cannot log in over HTTP")
    return {"Authorization": "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()}

"""Addresses, error responses and the retry policy, without I/O.

An `Operation` is a generator that yields the steps that it needs. `_transport` performs them, blocking or with
asyncio, so both clients share every decision.
"""

import gzip
import json
import os
import random
import time
from collections.abc import Callable, Generator, Sequence
from dataclasses import dataclass
from typing import Any
from urllib.parse import quote

from ._errors import (
    GalooError,
    OutcomeUnknown,
    PermissionDenied,
    Rejected,
    Unauthenticated,
    Unavailable,
    UniqueViolation,
)
from ._http import Address, ConnectError, Request, Response, TransportError, parse_address
from ._routing import ROUTED_ATTEMPT_SECONDS_MAX, Router
from ._security import VISIBLE_ASCII, Credentials, tls_hint
from ._slots import Slot, Slots
from ._values import decode

BACKOFF_FIRST_SECONDS = 0.02
BACKOFF_MAX_SECONDS = 1.0
# A smaller body fits in a few packets, so compressing it would only add latency.
COMPRESSED_BYTES_MIN = 16 << 10

_DENIALS = {"unauthenticated": Unauthenticated, "permission_denied": PermissionDenied}


@dataclass(frozen=True)
class Sleep:
    """The step that waits."""

    seconds: float


@dataclass(frozen=True)
class Call:
    """The step that runs the caller's function. The asyncio client awaits an awaitable result."""

    function: Callable[[], Any]


type Operation[T] = Generator[Request | Sleep | Call, Any, T]


@dataclass(frozen=True)
class Failure:
    """A failed attempt."""

    error: GalooError
    retryable: bool
    may_have_applied: bool
    is_tls: bool = False


def backoff(failures: int) -> float:
    """Returns an exponential delay in seconds, with jitter, after this many earlier failures."""
    return min(BACKOFF_FIRST_SECONDS * 2.0 ** min(failures, 16), BACKOFF_MAX_SECONDS) * random.uniform(0.25, 1)


def server_error(fields: dict[str, Any]) -> GalooError:
    """Returns the exception for the `error` object of a response."""
    code = str(fields["code"])
    return _DENIALS.get(code, GalooError)(str(fields["message"]), code=code, details=fields)


def failure_of(outcome: Response | TransportError, url: str) -> Failure:
    """Classifies a transport error or a response other than 200."""
    if isinstance(outcome, TransportError):
        is_unsent = isinstance(outcome, ConnectError)
        if is_unsent and (hint := tls_hint(outcome)):
            return Failure(GalooError(f"{url}: {outcome}; {hint}", code="unavailable"), True, False, is_tls=True)
        return Failure(GalooError(f"{url}: {outcome}", code="unavailable"), True, not is_unsent)
    try:
        fields = json.loads(outcome.body)["error"]
        error = server_error(fields)
    except ValueError, KeyError, TypeError:
        # A proxy, or a node that predates the API, wrote this response.
        transient = outcome.status in (408, 429) or outcome.status >= 500
        codes = {401: "unauthenticated", 403: "permission_denied", 404: "not_found"}
        code = "unavailable" if transient else codes.get(outcome.status, "internal")
        error = _DENIALS.get(code, GalooError)(f"{url}: unexpected HTTP status {outcome.status}", code=code)
        return Failure(error, transient, outcome.status >= 500 or outcome.status < 300)
    if outcome.status == 409 and error.code != "already_exists":
        kind = UniqueViolation if error.code == "unique_violated" else Rejected
        error = rejected = kind(error.message, code=error.code, details=fields)
        if isinstance(rejected, UniqueViolation):
            rejected.unique_index = fields.get("unique_index", "")
        rejected.write, rejected.index = fields.get("write"), fields.get("index")
        rejected.found, rejected.invariant = decode(fields.get("found")), fields.get("invariant")
        rejected.found_version = None if fields.get("found_version") is None else int(fields["found_version"])
        rejected.duplicate = bool(fields.get("duplicate"))
    retryable = bool(fields.get("retryable")) or outcome.status == 504
    return Failure(error, retryable, outcome.status >= 500 and outcome.status != 503)


def _result_of[T](
    outcome: Response | TransportError, request: Request, parse: Callable[[bytes], T | Failure]
) -> T | Failure:
    if not isinstance(outcome, Response) or outcome.status != 200:
        return failure_of(outcome, request.address.url(request.path))
    try:
        return parse(outcome.body)
    except (ValueError, KeyError, TypeError, ArithmeticError) as error:
        url = request.address.url(request.path)
        return Failure(GalooError(f"{url}: invalid response: {error!r}", code="internal"), True, True)


def _requested_delay(error: GalooError) -> float:
    return float(error.details.get("retry_after_ms") or 0) / 1000


def _encode_body(body: bytes) -> tuple[bytes, dict[str, str]]:
    """Returns the bytes to send, and the headers that describe them."""
    headers = {"Content-Type": "application/json"} if body else {}
    if len(body) >= COMPRESSED_BYTES_MIN and len(compressed := gzip.compress(body, compresslevel=1)) < len(body):
        return compressed, headers | {"Content-Encoding": "gzip"}
    return body, headers


def idempotency_key(key: str | None) -> str:
    """Returns the caller's key, or a random one."""
    if key is None:
        return os.urandom(16).hex()
    if len(key) > 128 or not VISIBLE_ASCII.fullmatch(key):
        raise GalooError(f"the idempotency key {key[:140]!r} must have 1 to 128 visible ASCII characters")
    return key


def path_segment(name: str) -> str:
    """Percent-encodes a name or a player id."""
    if name in ("", ".", ".."):
        raise GalooError(f"{name!r} is not a valid name")
    return quote(name, safe="")


def _game_address(text: str, game: str, needs_tls: bool) -> Address:
    address = parse_address(text if "://" in text else f"{'https' if needs_tls else 'http'}://{text}")
    if needs_tls and address.scheme != "https":
        raise GalooError("with ca_file, every address must use https://")
    return address._replace(prefix=f"{address.prefix}/v1/games/{path_segment(game)}")


class Endpoint:
    """A game's addresses and credentials. Calls use the `current` node until it fails, and then the next one.

    A request with a `player_id` may first make one routed attempt on another node, which `Router` chooses.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        game: str,
        credentials: Credentials,
        timeout: float,
        attempt_timeout: float,
        *,
        needs_tls: bool,
    ) -> None:
        addresses = addresses.split(",") if isinstance(addresses, str) else addresses
        if not addresses:
            raise GalooError("no address was given")
        if not (timeout > 0 and attempt_timeout > 0):
            raise GalooError(f"timeout ({timeout}) and attempt_timeout ({attempt_timeout}) must be positive")
        self.addresses = [_game_address(address.strip(), game, needs_tls) for address in addresses]
        self.credentials = credentials
        self.headers = credentials.headers
        if self.headers:
            credentials.check_encrypted(self.addresses)
        self.timeout = timeout
        self.attempt_timeout = attempt_timeout
        self.current = 0
        self.slots = Slots()
        self._router = Router(len(self.addresses)) if len(self.addresses) > 1 else None

    def fail_over(self, node: int, error: GalooError, failures: int) -> float:
        """Leaves a node that failed, unless a concurrent call already has. Returns the delay before the retry."""
        if self.current == node:
            self.current = (node + 1) % len(self.addresses)
        return backoff(failures) + _requested_delay(error)

    def send[T](
        self,
        method: str,
        path: str,
        body: bytes,
        parse: Callable[[bytes], T | Failure],
        *,
        key: str | None = None,
        slot: Slot | None = None,
        headers: dict[str, str] | None = None,
        is_repeatable: bool = True,
        is_idempotent_write: bool = False,
        player_id: str | None = None,
        final_code: str = "idempotency_key_conflict",
        timeout: float | None = None,
    ) -> Operation[T]:
        """Sends the same request until it has a definite result or the deadline passes.

        A write has a `key`, or `is_idempotent_write`. Any other write is not `is_repeatable`, and is sent again only
        after attempts that certainly had no effect. A `player_id` routes a repeatable request to that player's leader.
        A numbered `key` comes with its `slot`, in which this records whether another write may use it.

        An error with `final_code` is the write's result even after an attempt whose outcome is unknown. `timeout`
        replaces both of the client's limits, for a request that makes no progress if its attempt is interrupted.
        """
        assert is_repeatable or player_id is None, "a routed attempt is repeated after any failure"
        body, body_headers = _encode_body(body)
        headers = {"Accept-Encoding": "gzip", **body_headers, **self.headers, **(headers or {})}
        if key is not None:
            headers["Idempotency-Key"] = key
        attempt_timeout = self.attempt_timeout if timeout is None else timeout
        timeout = self.timeout if timeout is None else timeout
        deadline = time.monotonic() + timeout
        may_have_applied = False
        only_tls_failed = True
        failures = 0
        router = None if player_id is None else self._router
        routed = router.choose(player_id, self.current, time.monotonic()) if router and player_id else None
        while True:
            node = self.current if routed is None else routed
            address = self.addresses[node]
            seconds = deadline - time.monotonic()
            if routed is not None:
                # An address that hangs must leave time for the preferred one.
                seconds = min(seconds / 2, ROUTED_ATTEMPT_SECONDS_MAX)
            outcome = failure = None
            if slot:
                # A call that is cancelled or interrupted during the attempt leaves the slot in this state.
                slot.is_reusable = False
            try:
                request = Request(method, address, path, headers, body, max(min(attempt_timeout, seconds), 0.01))
                outcome = yield request
                result = _result_of(outcome, request, parse)
                if not isinstance(result, Failure):
                    if outcome.offers_numbered_keys:
                        self.slots.is_enabled = True
                    if slot:
                        # An earlier attempt with an unknown outcome may reach the shard after the slot's next write.
                        slot.is_reusable = not may_have_applied
                    return result
                failure = result
            finally:
                # This also runs if the call is cancelled or `parse` raises.
                if router:
                    route = outcome.route if isinstance(outcome, Response) else ""
                    router.record(node, route, time.monotonic(), has_failed=failure is not None and failure.retryable)

            may_have_applied |= failure.may_have_applied
            if slot:
                # After a key conflict, the shard's number for the slot may be ahead of the client's.
                slot.is_reusable = not may_have_applied and failure.error.code != "idempotency_key_conflict"

            # These are the results of the write itself, so they also settle earlier attempts.
            if isinstance(failure.error, Rejected) or failure.error.code == final_code:
                raise failure.error
            only_tls_failed &= failure.is_tls
            if routed is not None:
                # Even a permanent error may be specific to this address, such as that of a misconfigured proxy.
                routed = None
                delay = _requested_delay(failure.error)
                if time.monotonic() + delay < deadline:
                    yield Sleep(delay)
                    continue
            elif failure.retryable:
                delay = self.fail_over(node, failure.error, failures)
                failures += 1
                if only_tls_failed and failures == len(self.addresses):
                    raise Unavailable(failure.error.message, code="unavailable")
                if (is_repeatable or not may_have_applied) and time.monotonic() + delay < deadline:
                    yield Sleep(delay)
                    continue
            if key is not None and may_have_applied:
                message = f"the write may have been applied; repeat it with key={key!r}. Last error: {failure.error}"
                raise OutcomeUnknown(message, key=key) from failure.error
            if is_idempotent_write and may_have_applied:
                message = f"the write may have been applied; repeat the call. Last error: {failure.error}"
                raise OutcomeUnknown(message) from failure.error
            if not is_repeatable and may_have_applied:
                raise OutcomeUnknown(f"the statement may have run. Last error: {failure.error}") from failure.error
            raise gave_up(failure, timeout)


def gave_up(failure: Failure, timeout: float) -> GalooError:
    """Returns the exception for a call that wrote nothing and is not retried again."""
    error = failure.error
    if not failure.retryable:
        return error
    code = "unavailable" if error.code == "outcome_unknown" else error.code
    return Unavailable(
        f"no success within {timeout:g} s; last error: {error.message}", code=code, details=error.details
    )

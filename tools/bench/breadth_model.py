"""The types in which breadth_cases.py describes its cases, and the comparison of their results."""

import contextlib
import json
import re
from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass
from enum import Enum

GALOO, BASELINE, POSTGRES, REDIS = "galoo", "baseline", "postgres", "redis"
DUCKDB, CLICKHOUSE = "duckdb", "clickhouse"

# A description of a call, which callers/calls.py explains.
Call = Mapping[str, object]


class Quantity(Enum):
    """The figure that a case compares. The value is its unit."""

    TIME = "p50, ms"
    # The median latency in an open loop, at half the rate that the slower side reaches.
    TIME_AT_HALF_LOAD = "p50 at half load, ms"
    # The reciprocal of the rate.
    TIME_PER_CALL = "ms/call"
    RATE = "calls/s"
    RESULT_SIZE = "bytes"


@dataclass(frozen=True)
class Side:
    """A call that one of the programs in callers/ makes on one system. `arguments` names columns of `ARGUMENTS`."""

    system: str
    caller: str
    client: str
    call: Call
    arguments: Sequence[str]


@dataclass(frozen=True)
class Check:
    """Two calls whose results must have the same values, in any order.

    `ignored` names the members of an SDK's result that the peer does not return. With `is_text`, the results are the
    output of commands, and Galoo's must contain every word of the peer's, except for the arguments.
    """

    galoo: Side
    peer: Side
    ignored: str = "qualifier"
    is_text: bool = False

    def verify(self, ours: object, theirs: object, arguments: object) -> None:
        if self.is_text:
            own, expected = (Counter(set(re.findall(r"\w+", str(text)))) for text in (ours, theirs))
            missing, surplus = expected - own - Counter(values(arguments, "")), Counter[str]()
        else:
            own, expected = (Counter(values(result, self.ignored)) for result in (ours, theirs))
            missing, surplus = expected - own, own - expected
        if not expected:
            raise ValueError(f"{self.peer.system} returned nothing for {arguments!r:.100}")
        if missing or surplus:
            difference = f"Galoo lacks {list(missing)!r:.200} and adds {list(surplus)!r:.200}"
            raise ValueError(f"the results for {arguments!r:.100} differ: {difference}")


def values(result: object, ignored: str) -> Iterator[str]:
    """Yields the scalars of a result as text, without nulls. Drivers differ in whether they parse numbers and JSON."""
    if isinstance(result, str) and result.startswith(("[", "{")):
        with contextlib.suppress(ValueError):
            result = json.loads(result)
    match result:
        case dict():
            yield from values([value for key, value in result.items() if key != ignored], ignored)
        case list():
            for element in result:
                yield from values(element, ignored)
        case float() if result.is_integer():
            yield str(int(result))
        case _ if result is not None:
            yield str(result)


@dataclass(frozen=True)
class Case:
    """A row of the result: a quantity of a call on Galoo, divided by that of a reference.

    The reference is a peer, or another call on Galoo. `limit` is the lowest acceptable ratio of rates, or the highest
    of any other quantity. `needs` names parts of the data. `check` runs after both sides have made the same few calls,
    so for a write it reads the changed data. `--quick` selects the cases with `is_headline`.
    """

    name: str
    galoo: Side
    reference: Side
    needs: Sequence[str]
    check: Check | None
    limit: float | None
    is_write: bool
    quantity: Quantity = Quantity.TIME
    clients: int = 1
    nodes: int = 1
    is_headline: bool = False

"""The steps from which the feature fixtures are recorded.

The result that a step states is a requirement on the release. The recording has the complete result.
"""

import shlex
from dataclasses import dataclass
from typing import Any

from feature_client import Request

START_MS = 1_704_067_200_000  # 2024-01-01T00:00:00Z
YEAR_2200_MS = 7_258_118_400_000
# The last year in which a cell outside Redis can expire.
YEAR_2199_MS = 7_226_582_400_000
# The zone of every node.
ZONE = "north"


@dataclass(frozen=True)
class Step:
    """A request, and the part of its result that is known in advance."""

    request: Request
    expected: Any = None
    # Whether the result changes once cluster time has advanced by days or years.
    expires: bool = False
    # Object keys whose values differ between replays.
    volatile: tuple[str, ...] = ()
    # Whether only `expected` is recorded, because the rest of the result differs between replays.
    is_partial: bool = False
    # Whether this is a read among writes, which is repeated until background work has produced `expected`.
    waits: bool = False


def galoo(command: str, expected: Any = None, volatile: tuple[str, ...] = (), is_partial: bool = False) -> Step:
    return Step(["galoo", *shlex.split(command)], expected, volatile=volatile, is_partial=is_partial)


def redis(*commands: str | list[str], expected: Any = None) -> Step:
    return Step(["redis", *(words.split() if isinstance(words, str) else words for words in commands)], expected)


def increment(family: str, qualifier: str, amount: int) -> dict[str, Any]:
    return {"op": "increment", "family": family, "qualifier": qualifier, "value": amount}

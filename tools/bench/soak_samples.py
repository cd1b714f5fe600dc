"""The soak's samples, and their file.

The file has one JSON object per line: a `Header`, a `Sample` per interval, and after a complete run a last `Sample`
with `is_final`. A killed run may leave a partial line at the end.
"""

import dataclasses
import enum
import json
import math
from dataclasses import dataclass, field
from pathlib import Path


class Kind(enum.StrEnum):
    """Selects the rule by which soak_report.py judges a series."""

    RESOURCE = "resource"
    BACKLOG = "backlog"
    COST = "cost"
    CONTEXT = "context"


@dataclass(frozen=True)
class Header:
    description: str
    retention_seconds: int


@dataclass
class Sample:
    seconds: float
    # The kind, the value and the slack of each series. The slack is the rise that is too small to count as growth.
    series: dict[str, tuple[str, float, float]] = field(default_factory=dict)
    # For each feature, a number that starts at 0 and rises while the feature works.
    counters: dict[str, float] = field(default_factory=dict)
    # For each kind of expiry, the Unix time of the oldest object, if there is one.
    oldest: dict[str, float | None] = field(default_factory=dict)
    faults: list[str] = field(default_factory=list)
    # The node's metrics, for diagnosis.
    metrics: dict[str, float] = field(default_factory=dict)
    is_final: bool = False

    def add(self, kind: Kind, name: str, value: float, slack: float = 0) -> None:
        if not math.isnan(value):
            self.series[name] = (kind, value, slack)

    def value(self, name: str) -> float:
        return self.series[name][1] if name in self.series else math.nan


def append(path: Path, record: Header | Sample) -> None:
    with path.open("a") as file:
        file.write(json.dumps(dataclasses.asdict(record)) + "\n")


def read(path: Path) -> tuple[Header, list[Sample]]:
    *lines, _partial = path.read_text().split("\n")
    if not lines:
        raise SystemExit(f"{path} has no samples")
    return Header(**json.loads(lines[0])), [Sample(**json.loads(line)) for line in lines[1:]]

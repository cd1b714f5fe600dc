"""Judges the samples of a soak.

The first third of a run is its warm-up. A series levels off if it does not rise from the middle third to the last one
by more than a share of its level plus a small absolute slack. A leak that starts at zero rises by about 67%.

- A resource may rise by 10%, and a backlog, which varies more, by 25%. Both form sawtooths, and the mean of a sawtooth
  depends on where a third cuts it, whereas its peaks do not. A leak raises both, so the rise is the smaller of those of
  the mean and of the 90th percentile.
- A cost, which is a median latency or CPU use, may rise by 25%. A slow disk or a busy machine only adds to a cost, and
  may do so for many minutes, whereas accumulated work also slows the best intervals. The rise is therefore that of the
  lower quartile, which ignores noise in up to three quarters of the samples.
- Context is not judged. It has the parts of the memory and the disk, the state of the machine, and the latencies that
  mostly measure the disk's syncs: those of writes, and the p99.

A leak can be small beside its resource. A series that rises within its allowance, but in each of six consecutive
windows, is marked "creeps". Independent noise does that once in 720 times, but so does a cache that is still filling.
"""

import itertools
import math
import statistics
from collections.abc import Sequence

from harness import Figure
from soak_samples import Header, Kind, Sample
from soak_setup import RETENTIONS_UNTIL_STEADY
from tables import number, print_table

SAMPLES_MIN = 9
RISE_MAX = {Kind.RESOURCE: 0.10, Kind.BACKLOG: 0.25, Kind.COST: 0.25}
TITLES = {
    Kind.RESOURCE: "Resources, mean of the samples.",
    Kind.BACKLOG: "Backlogs, mean of the samples.",
    Kind.COST: "Costs, lower quartile of the samples.",
    Kind.CONTEXT: "Context, mean of the samples.",
}
CREEP_WINDOWS = 6
# A subscriber that is always far behind would level off too.
LAG_SUFFIX = " lag, s"
LAG_SECONDS_MAX = 5
# Files are deleted about a minute after they expire, whatever the retention.
IDLE_GRACE_SECONDS = 180
FAULTS_SHOWN_MAX = 20


def split(values: Sequence[float], count: int) -> list[Sequence[float]]:
    return [values[len(values) * part // count : len(values) * (part + 1) // count] for part in range(count)]


def quantile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(share * (len(values) - 1))]


def level(kind: Kind, values: Sequence[float]) -> float:
    if not values:
        return math.nan
    return quantile(values, 0.25) if kind == Kind.COST else statistics.fmean(values)


def verdict(kind: Kind, middle: Sequence[float], last: Sequence[float], slack: float) -> str:
    """A verdict in capitals fails the run."""
    if not middle or not last:
        return "NO SAMPLES"
    rise = level(kind, last) - level(kind, middle)
    if kind != Kind.COST:
        rise = min(rise, quantile(last, 0.9) - quantile(middle, 0.9))
    if rise > RISE_MAX[kind] * level(kind, middle) + slack:
        return "GROWS"
    windows = [level(kind, window) for window in split([*middle, *last], CREEP_WINDOWS)]
    return "creeps" if rise > slack and all(a < b for a, b in itertools.pairwise(windows)) else "levels off"


def last_activity(samples: Sequence[Sample]) -> dict[str, float | None]:
    """Returns the seconds into the run at which each feature last advanced, or None if it never has."""
    advanced: dict[str, float | None] = {}
    highest: dict[str, float] = {}
    for sample in samples:
        for name, value in (sample.counters | sample.oldest).items():
            advanced.setdefault(name, None)
            if value is None:
                continue
            # The first object's time is not an expiry.
            if value > highest.setdefault(name, value if name in sample.oldest else 0):
                advanced[name] = sample.seconds
                highest[name] = value
    return advanced


def idle_features(header: Header, samples: Sequence[Sample]) -> list[str]:
    """Returns the features that are overdue. The slowest, the expiry of backups, starts within two periods."""
    latest = samples[-1]
    expiries = {name for sample in samples for name in sample.oldest}
    idle = []
    for name, seconds in last_activity(samples).items():
        periods = 2 if name in expiries else 1
        if latest.seconds - (seconds or 0) > periods * header.retention_seconds + IDLE_GRACE_SECONDS:
            idle.append(name)
    return idle


def judge_series(samples: Sequence[Sample]) -> list[str]:
    """Prints a table for each kind, and returns the series that fail."""
    definitions = {name: (kind, slack) for sample in samples for name, (kind, _, slack) in sample.series.items()}
    failed = []
    for kind in Kind:
        rows = []
        for name, (its_kind, slack) in definitions.items():
            if its_kind != kind:
                continue
            parts = split([sample.value(name) for sample in samples], 3)
            thirds = [[value for value in part if not math.isnan(value)] for part in parts]
            result = verdict(kind, thirds[1], thirds[2], slack) if kind in RISE_MAX else ""
            first, middle, last = (level(kind, third) for third in thirds)
            ratio = f"{last / middle:.2f}" if middle > 0 and last >= 0 else "-"
            rows.append([name, *map(number, (first, middle, last, max(itertools.chain(*thirds)))), ratio, result])
            if result.isupper():
                failed.append(name)
        columns = ["series", "first third", "middle third", "last third", "peak", "last / middle", "result"]
        print_table(TITLES[kind], columns, rows)
    return failed


def lagging_subscribers(samples: Sequence[Sample]) -> list[str]:
    lags: dict[str, list[float]] = {}
    for sample in samples[len(samples) // 3 :]:
        for name in sample.series:
            if name.endswith(LAG_SUFFIX):
                lags.setdefault(name, []).append(sample.value(name))
    return [name for name, values in lags.items() if statistics.median(values) > LAG_SECONDS_MAX]


def report(header: Header, records: Sequence[Sample]) -> list[Figure]:
    """Prints the tables and the reasons for a failure."""
    samples = [sample for sample in records if not sample.is_final]
    seconds = samples[-1].seconds if samples else 0
    print(f"\n{header.description}\n{len(samples)} samples in {seconds / 60:.1f} minutes")
    if len(samples) == len(records):
        print("The run did not finish, so the final totals and the backups were not verified.")
    if seconds / 3 < RETENTIONS_UNTIL_STEADY * header.retention_seconds + IDLE_GRACE_SECONDS:
        print("The middle third starts before the steady state, so growth does not prove a leak.")
    problems = {"faults": [f"{sample.seconds / 60:.1f} min: {fault}" for sample in records for fault in sample.faults]}
    if len(samples) < SAMPLES_MIN:
        problems["faults"].append(f"fewer than {SAMPLES_MIN} samples")
    else:
        never_active = [name for name, at in last_activity(samples).items() if at is None]
        problems["series that do not level off"] = judge_series(samples)
        problems["idle features"] = sorted({*never_active, *idle_features(header, samples)})
        problems[f"subscribers over {LAG_SECONDS_MAX} s behind"] = lagging_subscribers(samples)
    for title, items in problems.items():
        print(f"{title}: {len(items)}", *items[:FAULTS_SHOWN_MAX], sep="\n  ", flush=True)
    return [Figure(f"soak, {title}", [len(items)], ("<=", 0)) for title, items in problems.items()]

"""Generated players, and the calls of the analysis functions that the tests compare with the oracle."""

import random
from datetime import datetime, timedelta

# Summer time starts on March 9 in New York, and on March 30 in Berlin.
FIRST_DAY = datetime(2025, 2, 20)
TYPES = ["login", "login", "level", "level", "level", "purchase", "exposed", 'it\'s "odd"']
COLUMNS = ["player_id", "event_time", "event_type", "platform", "level", "price", "arm"]


def generate(seed, ids, bursts):
    """Returns bursts of events on random days, so most arrive late. A burst has equal times and exact hours.

    Each seed has its own millisecond, so the events of an alias never tie with those of its player.
    """
    rng = random.Random(seed)
    events = []
    for player in ids:
        for _ in range(rng.randint(1, bursts)):
            start = FIRST_DAY + timedelta(days=int(60 * rng.random() ** 2), hours=rng.randrange(24), milliseconds=seed)
            for _ in range(rng.randint(1, 6)):
                kind = rng.choice(TYPES)
                platform = rng.choice(["ios", "android", "a platform with a long name", None])
                level = rng.randint(1, 3) if kind == "level" else None
                price = rng.choice([0.5, 2.25, 10.0, None]) if kind == "purchase" else None
                arm = rng.choice(["a", "a", "b", "c", "unplanned", None]) if kind == "exposed" else None
                events.append(
                    (player, start + timedelta(minutes=30 * rng.randrange(4)), kind, platform, level, price, arm)
                )
    rng.shuffle(events)
    return events


def of_type(name):
    return f"event_type = '{name}'"


LOGIN, LEVEL, PURCHASE, EXPOSED = map(of_type, ["login", "level", "purchase", "exposed"])
RANGE = {"from_time": "'2025-02-23 05:00'", "to_time": "'2025-04-01'"}
THREE = {"steps": [LOGIN, f"{LEVEL} AND level >= 2", PURCHASE], "names": ["'in'", "'level'", "'paid'"]}
REPEATED = {"steps": [LEVEL, LEVEL, "level = 3 OR price > 1", "level > 9", LOGIN], "names": [f"'{n}'" for n in "abcde"]}
SHOP = {
    "exposure": EXPOSED,
    "variant": "arm",
    "variants": ["'a'", "'b'", "'c'"],
    "metrics": [f"bool_or({PURCHASE})", f"sum(price) FILTER (WHERE {PURCHASE})", "count(*)", "count(level)"],
    "names": ["'paid'", "'revenue'", "'events'", "'levels'"],
}

QUESTIONS = [
    ("funnel", THREE),
    ("funnel", THREE | {"within": "'1 hour'", "breakdown": "platform"}),
    ("funnel", THREE | RANGE | {"within": "'3 days'", "filter": "platform <> 'ios'", "player_breakdown": "tier"}),
    ("funnel", REPEATED | {"within": "'0 seconds'", "breakdown": "level"}),
    ("funnel", REPEATED | {"player_filter": "tier IS DISTINCT FROM 1 AND player_id <> 'p7'", "breakdown": "platform"}),
    ("funnel", {"steps": [PURCHASE], "names": ["'only'"], "filter": "player_id IN ('p1', 'p2', 'p3', 'p4', 'p5')"}),
    ("retention", {"periods": "7"}),
    ("retention", RANGE | {"start_event": LOGIN, "return_event": LEVEL, "time_zone": "'America/New_York'"}),
    ("retention", RANGE | {"period": "'week'", "periods": "3", "bounded": "false", "breakdown": "platform"}),
    ("retention", {"period": "'month'", "periods": "4", "time_zone": "'Asia/Kolkata'", "player_breakdown": "tier"}),
    ("retention", {"start_event": PURCHASE, "periods": "0", "bounded": "false", "time_zone": "'Europe/Berlin'"}),
    ("paths", {"start_event": LOGIN}),
    ("paths", RANGE | {"start_event": LEVEL, "within": "'30 minutes'", "depth": "2", "breakdown": "platform"}),
    ("paths", {"start_event": LOGIN, "step_name": "level", "collapse_repeats": "true", "player_breakdown": "tier"}),
    ("experiment", SHOP),
    ("experiment", SHOP | RANGE | {"weights": ["2", "1", "1"], "within": "'1 day'", "breakdown": "platform"}),
    (
        "experiment",
        SHOP | {"variants": ["'b'", "'a'", "'c'", "'none'"], "confidence": "0.8", "player_filter": "tier > 0"},
    ),
    (
        "experiment",
        SHOP | {"exposure": LEVEL, "variant": "level", "variants": ["3", "1"], "breakdown": "player_id < 'p1'"},
    ),
]


def call(function, arguments):
    """Returns the call of a function in Galoo's syntax."""
    values = {
        name: value if isinstance(value, str) else f"ARRAY[{', '.join(value)}]" for name, value in arguments.items()
    }
    return f"analyze_{function}({', '.join(f'{name} => {value}' for name, value in values.items())})"

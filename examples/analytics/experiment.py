"""Compares two variants of a shop, with 95% confidence intervals.

Planted in the synthetic data: variant B raises conversion from 10% to 16%, and does not change play time. Repeated
exposures, repeated purchases, and purchases outside a player's first week in the experiment must not distort that.
"""

import math
import random
from collections import defaultdict
from statistics import fmean, variance

from checks import check, confirm, finish
from sandbox import temporary_game, time_ms
from scipy import stats

import galoo

CONVERSION = {"A": 0.10, "B": 0.16}
EFFECTS = {"converted": CONVERSION["B"] - CONVERSION["A"], "minutes": 0.0}

# Players are randomised, not events, so the statistics need one row per player, including those who did nothing.
OUTCOMES = """
CREATE VIEW outcomes AS
WITH exposed AS (
    SELECT player_id, variant, min(event_time) AS since FROM events WHERE event_type = 'exposure' GROUP BY 1, 2
)
SELECT x.player_id, x.variant,
       max((e.event_type = 'purchase')::int) AS converted, coalesce(sum(e.minutes), 0) AS minutes
FROM exposed x JOIN events e
  ON e.player_id = x.player_id AND e.event_time >= x.since AND e.event_time < x.since + interval '7 days'
GROUP BY 1, 2
"""

rng = random.Random(7)
events = []
truth: dict[tuple[str, str], list[float]] = defaultdict(list)
for player in (f"p{number:04}" for number in range(2500)):
    variant, day = rng.choice("AB"), rng.randrange(7)
    purchases = rng.randint(1, 3) if rng.random() < CONVERSION[variant] else 0
    sessions = [rng.randint(5, 60) for _ in range(rng.randrange(3))]
    truth["converted", variant].append(float(purchases > 0))
    truth["minutes", variant].append(float(sum(sessions)))
    events += [
        galoo.Event(player, "exposure", {"variant": variant}, time_ms(day + n)) for n in range(rng.randint(1, 2))
    ]
    events += [galoo.Event(player, "purchase", {}, time_ms(day + n, 60)) for n in range(purchases)]
    events += [galoo.Event(player, "session", {"minutes": minutes}, time_ms(day + 2)) for minutes in sessions]
    if rng.random() < 0.2:
        events.append(galoo.Event(player, "purchase", {}, time_ms(day + rng.choice([-1, 7]))))

with temporary_game() as (node, game):
    game.append(events)
    game.sql(OUTCOMES)

    for metric, effect in EFFECTS.items():
        summary = game.sql(f"""SELECT variant, count(*), avg({metric}::float8), var_samp({metric}::float8)
                               FROM outcomes GROUP BY 1 ORDER BY 1""")
        a, b = truth[metric, "A"], truth[metric, "B"]
        check(
            f"Metric: {metric} (variant, players, mean, variance)",
            summary,
            [("A", len(a), fmean(a), variance(a)), ("B", len(b), fmean(b), variance(b))],
        )

        # Welch's interval needs only these six numbers, however many players there are.
        (_, count_a, mean_a, variance_a), (_, count_b, mean_b, variance_b) = summary
        noise_a, noise_b = variance_a / count_a, variance_b / count_b
        freedom = (noise_a + noise_b) ** 2 / (noise_a**2 / (count_a - 1) + noise_b**2 / (count_b - 1))
        low, high = stats.t.interval(0.95, freedom, loc=mean_b - mean_a, scale=math.sqrt(noise_a + noise_b))
        check(
            "What is the 95% confidence interval of B - A?",
            [(low, high)],
            [stats.ttest_ind(b, a, equal_var=False).confidence_interval(0.95)],
        )
        # By design, an interval misses the true effect for one seed in twenty.
        confirm(f"It contains the planted effect of {effect:.2f}.", low <= effect <= high)
        check("Is the difference significant?", [(not low <= 0 <= high,)], [(effect != 0,)])

    # A sample ratio mismatch would reveal a broken assignment or lost events.
    p_value = stats.binomtest(count_a, count_a + count_b).pvalue
    confirm(f"The group sizes fit an even split (p = {p_value:.2f}).", p_value > 0.001)

finish()

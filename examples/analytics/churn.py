"""Predicts which of this week's players will not play next week, and stores each player's risk.

Planted in the synthetic data: players who lose most of their matches tend to quit at the end of a week.
"""

import random
from statistics import fmean

import pandas as pd
from checks import check, confirm, finish
from frames import read_frame, write_scores
from sandbox import Node, date_of, temporary_game, time_ms
from sklearn.linear_model import LogisticRegression
from sklearn.metrics import roc_auc_score
from sklearn.pipeline import make_pipeline
from sklearn.preprocessing import StandardScaler

import galoo

FEATURES = ["matches", "loss_share", "idle_days"]

rng = random.Random(2)
matches: dict[str, list[tuple[int, bool]]] = {}
for number in range(600):
    history = matches[f"p{number:03}"] = []
    loss_rate, play_rate = rng.random(), rng.uniform(0.2, 0.8)
    for day in range(21):
        if rng.random() < play_rate:
            history += [(day, rng.random() < loss_rate) for _ in range(rng.randint(1, 3))]
        if day % 7 == 6 and rng.random() < (0.6 if loss_rate > 0.6 else 0.02):
            break


def features(node: Node, cutoff: int) -> pd.DataFrame:
    """Describes the players of the week before the day `cutoff`. No later event can leak into a feature."""
    query = """SELECT player_id, count(*) AS matches, avg(lost::int) AS loss_share,
                      $2::date - max(event_time)::date AS idle_days
               FROM events WHERE event_type = 'match' AND event_time >= $1::date AND event_time < $2::date
               GROUP BY 1 ORDER BY 1"""
    return read_frame(node, query, date_of(cutoff - 7), date_of(cutoff)).set_index("player_id")


with temporary_game() as (node, game):
    with game.buffer() as buffer:
        for player, history in matches.items():
            for day, lost in history:
                buffer.add(galoo.Event(player, "match", {"lost": lost}, time_ms(day, rng.randrange(86_400))))

    first, second, third = (features(node, cutoff) for cutoff in (7, 14, 21))
    first["churned"] = ~first.index.isin(second.index)
    second["churned"] = ~second.index.isin(third.index)
    check(
        "Who played in the second week? (player, matches, loss share, idle days, churned)",
        second.itertuples(),
        [
            (player, len(week), fmean(lost for _, lost in week), 14 - week[-1][0], history[-1][0] < 14)
            for player, history in matches.items()
            if (week := [(day, lost) for day, lost in history if 7 <= day < 14])
        ],
    )

    # The test set has other players and a later week than the training set.
    train, test = first[first.index < "p250"], second[second.index >= "p250"]
    model = make_pipeline(StandardScaler(), LogisticRegression()).fit(train[FEATURES], train["churned"])
    auc = roc_auc_score(test["churned"], model.predict_proba(test[FEATURES])[:, 1])
    baseline = roc_auc_score(test["churned"], test["idle_days"])
    confirm(
        f"On {len(test)} held-out players, the model's AUC of {auc:.2f} beats ranking by idle days ({baseline:.2f}).",
        auc > max(baseline, 0.5) + 0.1,
    )
    check("Which feature raises the risk the most?", [(FEATURES[model[-1].coef_.argmax()],)], [("loss_share",)])

    risks = list(zip(third.index, model.predict_proba(third[FEATURES])[:, 1].tolist(), strict=True))
    write_scores(game, "churn_risk", risks)
    check(
        "Who is most likely to leave next week, according to player state?",
        game.sql("SELECT player_id, churn_risk FROM players ORDER BY 2 DESC, 1"),
        sorted(risks, key=lambda row: (-row[1], row[0])),
    )

finish()

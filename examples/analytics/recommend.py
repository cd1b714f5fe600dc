"""Recommends three items to each player from the purchases of similar items, and stores them for the shop.

Planted in the synthetic data: each player has a hidden class, and prefers the equipment of that class.
"""

import random
from statistics import fmean

import pandas as pd
from checks import check, confirm, finish
from frames import read_frame, write_scores
from sandbox import date_of, temporary_game, time_ms
from sklearn.metrics.pairwise import cosine_similarity

import galoo

CLASSES = ["archer", "knight", "mage", "rogue"]
POPULARITY = {"weapon": 4, "armor": 3, "helmet": 2, "boots": 2, "cape": 1, "gloves": 1, "ring": 1, "pet": 1}
DAYS = 5

rng = random.Random(3)
classes = {f"p{number:03}": rng.choice(CLASSES) for number in range(300)}
purchases = []
for player, own in classes.items():
    weights = {f"{c}_{slot}": weight * (25 if c == own else 1) for c in CLASSES for slot, weight in POPULARITY.items()}
    for day in range(DAYS):
        [item] = rng.choices(list(weights), list(weights.values()))
        del weights[item]
        purchases.append((player, day, item))


def recommend(sales: pd.DataFrame, *, is_personal: bool) -> dict[str, list[str]]:
    """Ranks the items that a player lacks by their similarity to the player's items, or else by their sales."""
    owned = pd.crosstab(sales["player_id"], sales["item"])
    scores = owned.to_numpy() @ cosine_similarity(owned.T) if is_personal else [owned.sum().to_numpy()] * len(owned)
    candidates = pd.DataFrame(scores, index=owned.index, columns=owned.columns).round(9).where(owned == 0)
    return {str(player): list(row.dropna().nlargest(3).index) for player, row in candidates.iterrows()}


def hit_rate(offers: dict[str, list[str]], sales: pd.DataFrame) -> float:
    return fmean(item in offers.get(player, []) for player, item in zip(sales["player_id"], sales["item"], strict=True))


with temporary_game() as (node, game):
    game.append(galoo.Event(player, "purchase", {"item": item}, time_ms(day)) for player, day, item in purchases)

    sales = read_frame(
        node, "SELECT player_id, event_time::date AS day, item FROM events WHERE event_type = 'purchase' ORDER BY 1, 2"
    )
    check(
        "What did the players buy?",
        sales.itertuples(index=False),
        [(player, date_of(day), item) for player, day, item in purchases],
    )

    # Neither the model nor the baseline sees the last day.
    train, test = sales[sales["day"] < date_of(DAYS - 1)], sales[sales["day"] == date_of(DAYS - 1)]
    model = hit_rate(recommend(train, is_personal=True), test)
    baseline = hit_rate(recommend(train, is_personal=False), test)
    confirm(
        f"The model offers {model:.0%} of {len(test)} held-out purchases, and beats the bestsellers ({baseline:.0%}).",
        model > 2 * baseline,
    )

    offers = recommend(sales, is_personal=True)
    write_scores(game, "offers", list(offers.items()))
    stored = {player.player_id: player.get("scores", "offers") for player in game.get_many(classes)}
    check("What does the shop offer, according to player state?", stored.items(), offers.items())
    fitting = fmean(item.startswith(classes[player]) for player, items in stored.items() for item in items)
    confirm(f"{fitting:.0%} of the offers fit the player's hidden class.", fitting > 0.85)
    confirm("No player is offered an owned item.", all(item not in stored[player] for player, _, item in purchases))

finish()

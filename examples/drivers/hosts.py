"""Sends the purchases of six internet providers' customers to backends/hosts.py, and asks who bought what."""

from stack import running

ITEMS = ["knife", "helmet", "shield", "sword", "gauntlets"]
# How many of each item a provider's customer buys.
PURCHASES = {
    "cox": [8, 20, 6, 3, 1],
    "earthlink": [25, 3, 6, 3, 1],
    "comcast": [6, 3, 6, 3, 1],
    "att": [4, 2, 5, 2, 1],
    "google": [3, 1, 3, 2, 0],
    "frontier": [3, 1, 3, 2, 1],
}

with running("hosts") as stack:
    for provider, counts in PURCHASES.items():
        for item, count in zip(ITEMS, counts, strict=True):
            for _ in range(count):
                stack.post(f"/purchase/{item}", host=f"user1.{provider}.com")

    # The events have no time, so the source uses each record's timestamp.
    stack.load("player_field = 'Host'", events=sum(map(sum, PURCHASES.values())))
    per_item = ", ".join(f"count(*) FILTER (WHERE event_type = '{item} purchased') AS {item}" for item in ITEMS)
    stack.answer(
        f"What do each provider's customers buy? (provider, {', '.join(ITEMS)})",
        f"SELECT split_part(player_id, '.', 2) AS provider, {per_item} FROM events GROUP BY 1 ORDER BY 1",
    )
    stack.answer(
        "Which items are the most popular?",
        "SELECT event_type, count(*) FROM events GROUP BY 1 ORDER BY 2 DESC LIMIT 3",
    )

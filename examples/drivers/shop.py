"""Sends 52 rounds of purchases and guild changes to backends/shop.py, and asks about sales and guilds."""

from concurrent.futures import ThreadPoolExecutor

from redis import Redis
from stack import running, show

ROUNDS = 52
# The number of requests, their path, the player and the expected status.
ROUND = [
    (2, "/purchase/sabre", "user1.comcast.com", 200),
    (1, "/purchase/mirror_shield", "user1.comcast.com", 200),
    (4, "/guilds/house_stark/join", "user1.comcast.com", 200),
    (3, "/guilds/house_stark/leave", "user1.comcast.com", 200),
    (2, "/guilds/grubs/join", "anand.comcast.com", 200),
    (1, "/guilds/grubs/join", "dre.comcast.com", 200),
    (1, "/guilds/secret_club/join", "dre.comcast.com", 200),
    (1, "/guilds/secret_club/join", "anand.comcast.com", 200),
    (3, "/guilds/house_greyjoy/leave", "user1.comcast.com", 404),
    (1, "/purchase/katana", "user2.att.com", 200),
    (2, "/purchase/estoc", "user2.att.com", 200),
    (1, "/purchase/leather_shield", "user2.comcast.com", 200),
]

with running("shop") as stack:

    def play_round(_: int) -> int:
        requests = [(path, host, status) for count, path, host, status in ROUND for _ in range(count)]
        for path, host, status in requests:
            stack.post(path, host, status=status)
        return len(requests)

    with ThreadPoolExecutor(4) as pool:
        sent = sum(pool.map(play_round, range(ROUNDS)))

    stack.load("player_field = 'Host'", events=sent)
    stack.answer(
        "How many events are there? (all, purchases, swords, guild events)",
        """SELECT count(*) AS events, count(item) AS purchases, count(*) FILTER (WHERE kind = 'sword') AS swords,
                  count(guild) AS guild_events
           FROM events""",
    )
    stack.answer(
        "Who spends the most? (player, purchases, money)",
        """SELECT player_id, count(*), sum(price) FROM events WHERE event_type = 'purchase'
           GROUP BY 1 ORDER BY 3 DESC""",
    )
    stack.answer(
        "Which items sell best?",
        "SELECT item, count(*) FROM events WHERE event_type = 'purchase' GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 2",
    )
    stack.answer(
        "How large are the guilds?",
        """SELECT guild, sum(CASE event_type WHEN 'join_guild' THEN 1 ELSE -1 END) AS size FROM events WHERE accepted
           GROUP BY 1 ORDER BY 2 DESC""",
    )
    guilds = Redis.from_url(stack.redis_url, decode_responses=True).hgetall("guilds")
    show("How large are they according to Redis?", sorted(guilds.items(), key=lambda guild: -int(guild[1])))

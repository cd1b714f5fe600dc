"""Daily, weekly and monthly actives and retention over 35 days, for 100,000 and 1,000,000 players, through psql.

One node with the default limits holds generated events, about 30 per player. The queries follow a restart, once
the summaries are stored.
"""

import random
import subprocess
from pathlib import Path

from game_metrics import await_summaries
from harness import SETTLED, Figure, Node, Tools, node, psql, psql_ms, scratch

DAYS = 35
FIRST_DAY_MS = 1_767_225_600_000
DAY_MS = 86_400_000
FEW, MANY = 100_000, 1_000_000
QUERIES = {
    "actives": "SELECT players, players_of_7_days, players_of_30_days FROM daily_players ORDER BY day",
    "retention": "SELECT * FROM retention ORDER BY cohort",
}


def run(tools: Tools, repeats: int = 5) -> list[Figure]:
    few, many = measure(tools, FEW, repeats), measure(tools, MANY, repeats)
    figures = []
    for name in QUERIES:
        ratios = [large / small for large, small in zip(many[name][1:], few[name][1:], strict=True)]
        figures += [
            Figure(f"{name}, 100,000 players, ms", few[name][1:]),
            Figure(f"{name}, 1,000,000 players, ms", many[name][1:], goal=("<=", 200.0)),
            Figure(f"{name}, 1,000,000 / 100,000", ratios, goal=("<=", 3.0)),
        ]
    return [*figures, Figure("the first read after a restart, ms", many["actives"][:1])]


def load(tools: Tools, server: Node, players: int) -> list[int]:
    """Imports about 30 events per player, and returns the number of active players on each day."""
    rng = random.Random(1)
    habits = [(rng.randrange(DAYS) if rng.randrange(3) else 0, rng.uniform(0.05, 0.72)) for _ in range(players)]
    command = [tools.galoo, "import", "--addr", server.grpc, "--game", "bench", "--source", "actives", "-"]
    actives = []
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as importer:
        assert importer.stdin
        for day in range(DAYS):
            active = [
                player
                for player, (first, rate) in enumerate(habits)
                if first == day or (first < day and rng.random() < rate)
            ]
            actives.append(len(active))
            for hour in range(3):
                rest = f'","ts_ms":{FIRST_DAY_MS + day * DAY_MS + hour * 3_600_000},"event_type":"play"}}\n'
                importer.stdin.writelines(f'{{"player_id":"player-{player}{rest}' for player in active)
    if importer.returncode != 0:
        raise SystemExit("the import failed")
    return actives


def measure(tools: Tools, players: int, repeats: int) -> dict[str, list[float]]:
    """Returns the times of each query in milliseconds. The first time is that of the first read after a restart."""
    with scratch() as folder:
        config = Path(folder, "galoo.toml")
        config.write_text(SETTLED)
        with node(tools, folder, "--config", str(config)) as server:
            actives = load(tools, server, players)
            psql(server.pg, "bench", "CREATE GAME METRICS")
            await_summaries(server, "bench")
        with node(tools, folder) as server:
            psql(server.pg, "bench", "SELECT count(*) FROM state")
            times = {
                name: [psql_ms(server.pg, "bench", sql)[1] for _ in range(repeats + 1)] for name, sql in QUERIES.items()
            }
            rows, _ = psql_ms(server.pg, "bench", QUERIES["actives"])
            if [int(row.split("|")[0]) for row in rows] != actives:
                raise SystemExit("daily_players differs from the imported events")
            return times

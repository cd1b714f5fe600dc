#!/usr/bin/env python3
"""The time until the console has drawn each panel of a game's overview, for 1,000,000 players, in headless Chromium.

Needs psql, Node.js and Chromium. Exits with 1 if the last panel takes more than a second.
"""

import argparse
import os
import random
import signal
import statistics
import subprocess
import sys
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from game_metrics import await_summaries
from harness import SETTLED, Figure, Node, Tools, create_game, node, psql, psql_ms, scratch, table
from load_generator import CHECKOUT, positive_integer

GAME = "bench"
GOAL_MS = 1_000.0
PLAYERS, EVENTS_PER_PLAYER, ROUNDS = 1_000_000, 3, 5
# Shorter than the overview's default range of 30 days, so that its totals cover every event.
HISTORY_MS = 28 * 86_400_000
# The panel reads only the top ten, and every score is a separate write.
RANKED_PLAYERS_MAX = 100_000
LEVEL_SHARE, PURCHASE_SHARE = 0.5, 0.1
EVENTS_PER_SESSION = 1 + LEVEL_SHARE * (2 + PURCHASE_SHARE)
# The age of the snapshots that the overview accepts, from console/src/api/staleness.ts.
STALENESS_SECONDS = 5
METRICS = """CREATE GAME METRICS WITH (price = 'price', item = 'item', level = 'level', score = 'score',
    funnel = 'login, level_start, purchase')"""
TILES = ["Online now", "Daily actives", "Monthly actives", "New players", "Total revenue", "ARPDAU"]
CHARTS = ["Concurrent players", "Active players", "Revenue", "Events"]
TABLES = ["Retention", "Funnel", "Levels", "Top items", "Leaderboard", "Best scores"]
PANELS = TILES + CHARTS + TABLES


class Game:
    """Generates sessions as NDJSON and counts their totals.

    galoo-workload does not fit: it has no level attempts, and its long sessions reach few of the requested players.
    """

    def __init__(self) -> None:
        self.rng = random.Random(1)
        self.players = self.events = self.revenue = 0

    def sessions(self, count: int, new_players: int, span_ms: int) -> Iterator[str]:
        """Yields `count` sessions, evenly spread over the last `span_ms`. Recent players return most often."""
        start_ms, known = int(time.time() * 1_000) - span_ms, self.players
        for index in range(count):
            if (self.players - known) * count <= index * new_players:
                player = self.players
                self.players += 1
            else:
                player = self.players - 1 - int(self.players * self.rng.random() ** 2)
            for offset_ms, event in enumerate(self.session()):
                self.events += 1
                at_ms = start_ms + span_ms * index // count + offset_ms
                yield f'{{"player_id":"player-{player}","ts_ms":{at_ms},"event_type":{event}}}\n'

    def session(self) -> Iterator[str]:
        """Yields the type and the properties of each event of a session."""
        yield '"login"'
        if self.rng.random() >= LEVEL_SHARE:
            return
        level = self.rng.randint(1, 50)
        yield f'"level_start","level":{level}'
        if self.rng.randrange(100) < level:
            yield f'"level_fail","level":{level}'
        else:
            yield f'"level_complete","level":{level},"score":{self.rng.randrange(1_000_000)}'
        if self.rng.random() < PURCHASE_SHARE:
            item = self.rng.randint(1, 20)
            price = 100 * item - 1
            self.revenue += price
            yield f'"purchase","item":"item-{item}","price":{price}'


@dataclass(frozen=True)
class Panel:
    """`drawn_ms` counts from the start of navigation. Tiles have a `value`, and most other panels have `sql`."""

    drawn_ms: float
    value: str | None
    sql: str | None


@dataclass(frozen=True)
class Visit:
    """One page load, the node's CPU time during it, and the machine's one-minute load average at its end."""

    panels: dict[str, Panel]
    node_cpu_ms: float
    load_average: float

    def times_ms(self) -> list[float]:
        return [panel.drawn_ms for panel in self.panels.values()]


def import_events(tools: Tools, server: Node, source: str, lines: Iterable[str]) -> None:
    command = [tools.galoo, "import", "--addr", server.grpc, "--game", GAME, "--source", source, "-"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, text=True) as importer:
        assert importer.stdin
        importer.stdin.writelines(lines)
    if importer.returncode != 0:
        raise SystemExit("the import failed")


def load(tools: Tools, server: Node, players: int, events_per_player: int) -> Game:
    """Creates the game with a leaderboard, its history and the game metrics, and waits for their summaries."""
    create_game(tools, [server], GAME, shards=8, replicas=1)
    tools.report(
        tools.galoo, "leaderboard", "create", GAME, "top", "--cell=stats:score", "--json", "--addr", server.grpc
    )
    fill = [f"--addrs={server.grpc}", f"--game={GAME}", f"--players={min(players, RANKED_PLAYERS_MAX)}"]
    tools.report(tools.bench, "ranks", *fill, "--leaderboard=top", "--rounds=0")
    game = Game()
    sessions = max(players, round(players * events_per_player / EVENTS_PER_SESSION))
    import_events(tools, server, "history", game.sessions(sessions, players, HISTORY_MS))
    print(f"imported {game.events:,} events of {game.players:,} players", flush=True)
    psql(server.pg, GAME, METRICS)
    await_summaries(server, GAME)
    return game


def cpu_ms(server: Node) -> float:
    user_ticks, system_ticks = Path(f"/proc/{server.process.pid}/stat").read_text().rpartition(")")[2].split()[11:13]
    return (int(user_ticks) + int(system_ticks)) * 1_000 / os.sysconf("SC_CLK_TCK")


def visit(tools: Tools, server: Node, game: Game) -> Visit:
    """Imports a minute of new sessions, so that players are online and no result is cached, and opens the overview."""
    import_events(tools, server, f"after-{game.events}", game.sessions(100, 50, 60_000))
    # Otherwise the page could be drawn from a snapshot of the previous visit, which lacks these sessions.
    time.sleep(STALENESS_SECONDS)
    url = f"http://{server.http}/#/overview?game={GAME}"
    cpu_before_ms = cpu_ms(server)
    report = tools.report(CHECKOUT / "console/time-overview", url, *PANELS)
    panels = {name: Panel(**panel) for name, panel in report.items()}
    for name, expected in {"Monthly actives": game.players, "Total revenue": game.revenue}.items():
        if panels[name].value != f"{expected:,}":
            raise SystemExit(f"{name} shows {panels[name].value}, expected {expected:,}")
    done = Visit(panels, cpu_ms(server) - cpu_before_ms, os.getloadavg()[0])
    print(f"drawn in {max(done.times_ms()):,.0f} ms at load average {done.load_average:.1f}", flush=True)
    return done


def print_slowest(server: Node, visits: list[Visit]) -> None:
    """Prints the statements of the slowest panels, and their times without the page's other queries."""
    statements = {name: panel.sql for name, panel in visits[-1].panels.items() if panel.sql}
    medians_ms = {name: statistics.median(one.panels[name].drawn_ms for one in visits) for name in statements}
    for name in sorted(statements, key=lambda name: -medians_ms[name])[:5]:
        cpu_before_ms = cpu_ms(server)
        _, alone_ms = psql_ms(server.pg, GAME, statements[name])
        print(f"-- {name}: {alone_ms:,.0f} ms alone, {cpu_ms(server) - cpu_before_ms:,.0f} ms of CPU")
        print(f"{statements[name]};", flush=True)


def run(
    tools: Tools, players: int = PLAYERS, events_per_player: int = EVENTS_PER_PLAYER, rounds: int = ROUNDS
) -> list[Figure]:
    with scratch() as directory:
        config = Path(directory, "galoo.toml")
        config.write_text(SETTLED)
        with node(tools, directory, "--config", str(config)) as server:
            game = load(tools, server, players, events_per_player)
            # The first visit finds the caches empty, so it is reported separately.
            first, *visits = [visit(tools, server, game) for _ in range(1 + rounds)]
            print_slowest(server, visits)
    return [
        Figure("overview, first panel, ms", [min(one.times_ms()) for one in visits]),
        *(Figure(f"overview, {name}, ms", [one.panels[name].drawn_ms for one in visits]) for name in PANELS),
        Figure("overview, last panel, ms", [max(one.times_ms()) for one in visits], goal=("<=", GOAL_MS)),
        Figure("overview, last panel of the first visit, ms", [max(first.times_ms())]),
        Figure("overview, node CPU per visit, ms", [one.node_cpu_ms for one in visits]),
        Figure("overview, load average", [one.load_average for one in visits]),
    ]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.ArgumentDefaultsHelpFormatter)
    parser.add_argument("galoo", help="path of the galoo binary")
    parser.add_argument("galoo_bench", help="path of the galoo-bench binary")
    parser.add_argument("galoo_workload", help="path of the galoo-workload binary; accepted as in run.py, but not run")
    parser.add_argument("--players", type=positive_integer, default=PLAYERS, help="number of players")
    parser.add_argument(
        "--events-per-player",
        type=positive_integer,
        default=EVENTS_PER_PLAYER,
        help="average number of events; every player has at least one session of about two events",
    )
    parser.add_argument("--rounds", type=positive_integer, default=ROUNDS, help="visits after the first")
    args = parser.parse_args()
    signal.signal(signal.SIGTERM, lambda *_: sys.exit("terminated"))
    tools = Tools(args.galoo, args.galoo_bench, args.galoo_workload, None)
    sys.exit(1 if table(run(tools, args.players, args.events_per_player, args.rounds)) else 0)


if __name__ == "__main__":
    main()

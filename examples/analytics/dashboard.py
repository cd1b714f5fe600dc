"""Serves a Plotly Dash page with daily players and revenue, and checks the figures that it sends to a browser.

Planted in the synthetic data: a sale on 8 March triples the share of players who buy.
"""

import argparse
import contextlib
import logging
import random
import threading
from typing import Any

import httpx
from checks import check, confirm, finish
from dash import Dash, Input, Output, dcc, html
from sandbox import WAIT_SECONDS, date_of, note, temporary_game, time_ms
from werkzeug.serving import make_server

import galoo

PLATFORMS = ["console", "mobile", "pc"]
DAYS = 14
SALE_DAY = 7

# The page reads a rollup, so a refresh does not scan the events.
DAILY = """CREATE ROLLUP daily AS
           SELECT time_bucket('1 day', event_time) AS bucket, platform,
                  count(DISTINCT player_id) AS players, sum(cents) AS cents
           FROM events GROUP BY 1, 2"""


def create_app(game: galoo.Game) -> Dash:
    def draw(platform: str, _ticks: int) -> list[dict[str, Any]]:
        query = "SELECT bucket::date, players, coalesce(cents, 0) / 100.0 FROM daily WHERE platform = $1 ORDER BY 1"
        rows = game.sql(query, [platform])
        return [
            {
                "data": [{"type": kind, "x": [row[0] for row in rows], "y": [row[column] for row in rows]}],
                "layout": {"title": {"text": title}, "yaxis": {"rangemode": "tozero"}, "uirevision": platform},
            }
            for column, kind, title in [(1, "scatter", "Daily players"), (2, "bar", "Revenue in dollars")]
        ]

    app = Dash(__name__, title="Arena")
    app.layout = html.Main(
        [
            html.H1("Arena (synthetic data)"),
            dcc.Dropdown(PLATFORMS, "pc", id="platform", clearable=False),
            dcc.Graph(id="players", style={"height": 320}),
            dcc.Graph(id="revenue", style={"height": 320}),
            dcc.Interval(id="refresh", interval=5000),
        ],
        style={"fontFamily": "sans-serif", "maxWidth": 960, "margin": "auto"},
    )
    outputs = [Output("players", "figure"), Output("revenue", "figure")]
    app.callback(outputs, [Input("platform", "value"), Input("refresh", "n_intervals")])(draw)
    return app


def plotted(browser: httpx.Client, platform: str) -> list[tuple[str, int, float]]:
    """Sends the request that the page sends when a platform is selected, and returns the points of both charts."""
    [callback] = browser.get("/_dash-dependencies").raise_for_status().json()
    request = {
        "output": callback["output"],
        "outputs": [{"id": chart, "property": "figure"} for chart in ("players", "revenue")],
        "inputs": [field | {"value": value} for field, value in zip(callback["inputs"], [platform, 0], strict=True)],
    }
    charts = browser.post("/_dash-update-component", json=request).raise_for_status().json()["response"]
    players, revenue = (charts[chart]["figure"]["data"][0] for chart in ("players", "revenue"))
    return list(zip(players["x"], players["y"], revenue["y"], strict=True))


parser = argparse.ArgumentParser(description=__doc__)
parser.add_argument("--serve", action="store_true", help="keep serving the page after the checks, until Ctrl-C")
arguments = parser.parse_args()

rng = random.Random(11)
events = []
truth: dict[str, list[tuple[str, int, float]]] = {platform: [] for platform in PLATFORMS}
for platform in PLATFORMS:
    for day in range(DAYS):
        active = [f"{platform}{number:03}" for number in rng.sample(range(200), rng.randint(40, 50) + 2 * day)]
        buyers = active[: len(active) * (3 if day == SALE_DAY else 1) // 10]
        events += [galoo.Event(p, "login", {"platform": platform}, time_ms(day)) for p in active]
        events += [galoo.Event(p, "purchase", {"platform": platform, "cents": 499}, time_ms(day, 60)) for p in buyers]
        truth[platform].append((str(date_of(day)), len(active), len(buyers) * 4.99))

with temporary_game() as (_, game):
    game.append(events)
    game.sql(DAILY)

    logging.getLogger("werkzeug").setLevel(logging.WARNING)
    server = make_server("127.0.0.1", 0, create_app(game).server, threaded=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    url = f"http://127.0.0.1:{server.server_port}"

    with httpx.Client(base_url=url, timeout=WAIT_SECONDS, trust_env=False) as browser:
        confirm("The page loads.", "<title>Arena</title>" in browser.get("/").raise_for_status().text)
        for platform in PLATFORMS:
            check(
                f"What is plotted for {platform}? (day, players, dollars)", plotted(browser, platform), truth[platform]
            )
        game.append(galoo.Event("newcomer", "purchase", {"platform": "pc", "cents": 1000}, time_ms(DAYS - 1)))
        last_day, count, dollars = truth["pc"][-1]
        check("Does a refresh show a new purchase?", plotted(browser, "pc")[-1:], [(last_day, count + 1, dollars + 10)])
    finish()

    if arguments.serve:
        note(f"Serving {url} until Ctrl-C")
        with contextlib.suppress(KeyboardInterrupt):
            threading.Event().wait()
    server.shutdown()

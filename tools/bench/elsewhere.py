"""SQL over a whole game on a node that has all of it, and on one that has nothing and reads it from there."""

from harness import Figure, ask, cluster, create_game, psql_ms, scratch, wait_until
from rounds import rotated

SQL = "SELECT event_type, count(*), max(event_time) FROM events GROUP BY 1 ORDER BY 1"


def homes(tools, nodes, game):
    """The nodes that have shards of a game."""
    return {node for shard in ask(tools, nodes, "shard", "list", "--game", game) for node in shard["voters"]}


def run(tools, repeats=5):
    here, first, again = Figure("on a node with all shards, ms"), Figure("elsewhere, the first time"), Figure("the same again")
    with scratch() as folder, cluster(tools, folder) as nodes:
        for turn in range(repeats):
            game = f"game{turn}"
            create_game(tools, nodes, game, 8, 1)
            wait_until(lambda: len(homes(tools, nodes, game)) == 1, 300, "the balancer gives one node the game")
            ask(tools, nodes, "import", "--game", game, tools.data)
            (home,) = homes(tools, nodes, game)
            home, other = nodes[home - 1], nodes[home % len(nodes)]
            rows, _ = psql_ms(home.pg, game, SQL)
            # The import's background work declines from query to query, so neither node may always be first.
            for figure, server in ((first, other), *rotated([(here, home), (again, other)], turn)):
                found, took = psql_ms(server.pg, game, SQL)
                assert found == rows, f"{found} elsewhere, {rows} on a node that has the game"
                figure.values.append(took)
    ratios = [again / here for again, here in zip(again.values, here.values)]
    return [here, first, again, Figure("elsewhere again / with all shards", ratios)]

"""Writes at 70 % of peak load beside a split, a merge and a move of a replica; and a thousand shards beside eight."""

import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

from harness import Figure, ask, cluster, create_game, scratch

SHARDS = ["shard", "list", "--game", "moving"]
GAME_SHARDS = 8
# The balancer would move a replica back while it is meant to be quiet.
NOTHING_ELSE_MOVES = "[cluster]\nbalance = false\n"
# Leaders are elected first.
SETTLE_SECONDS = 5
# A load measures from its second second on.
WARM_UP_SECONDS = 1.5


def config(folder):
    with open(f"{folder}/config.toml", "w") as file:
        file.write(NOTHING_ELSE_MOVES)
    return file.name


def patiently(tools, nodes, *command):
    """Asks a cluster, again as long as somebody else changes the shard or it has no leader."""
    for _ in range(20):
        try:
            return ask(tools, nodes, *command)
        except subprocess.CalledProcessError as failure:
            if failure.returncode not in (3, 4):
                raise
            time.sleep(0.2)
    raise SystemExit(f"never done: {' '.join(command)}")


def change(tools, nodes, number):
    """Splits a shard, merges the two groups, and moves a replica of another shard."""
    time.sleep(WARM_UP_SECONDS)
    split = patiently(tools, nodes, "shard", "split", f"s{ask(tools, nodes, *SHARDS)[number]['shard']}")
    patiently(tools, nodes, "shard", "merge", f"s{split['child']}", "--into", f"s{split['shard']}")
    # Those that were split off are where their groups are.
    shard = ask(tools, nodes, *SHARDS)[GAME_SHARDS - 1 - number]
    free = next(node for node in range(1, len(nodes) + 1) if node not in shard["voters"])
    follower = next(node for node in shard["voters"] if node != shard["leader"])
    patiently(tools, nodes, "shard", "move", f"s{shard['shard']}", "--from", f"n{follower}", "--to", f"n{free}")


def under_load(tools, repeats=5):
    quiet, busy = Figure("write at 70 % load, p99 in ms"), Figure("the same beside a split, a merge, a move")
    with scratch() as folder, cluster(tools, folder, 4, "--config", config(folder)) as nodes:
        create_game(tools, nodes, "moving", GAME_SHARDS, 3)
        time.sleep(SETTLE_SECONDS)
        append = ["bench", "append", "--game", "moving", "--batch", "100", "--seconds", "15"]
        rate = str(0.7 * ask(tools, nodes, *append)["calls_per_second"])
        for number in range(repeats):
            # A write that fails ends the load, and this with it.
            quiet.values.append(ask(tools, nodes, *append, "--rate", rate)["p99_ms"])
            with ThreadPoolExecutor() as threads:
                changed = threads.submit(change, tools, nodes, number)
                # The load goes on as long as the changes do, and its worst stretch counts.
                stretches = []
                while not changed.done():
                    # Nothing goes unmeasured once the changes have begun.
                    warm_up = ["--warm-up-seconds", "0"] if stretches else []
                    stretches.append(ask(tools, nodes, *append, "--rate", rate, *warm_up)["p99_ms"])
                busy.values.append(max(stretches))
                changed.result()
    ratios = [busy / quiet for busy, quiet in zip(busy.values, quiet.values)]
    return [quiet, busy, Figure("beside split, merge, move / quiet", ratios, ("<=", 2))]


def many_shards(tools, repeats=5):
    few, many = Figure("8 shards, events/s, 1,000 a call"), Figure("1,000 shards, the same")
    with scratch() as folder, cluster(tools, folder) as nodes:
        create_game(tools, nodes, "few", 8, 3)
        create_game(tools, nodes, "many", 1_000, 3)
        for _ in range(repeats):
            for game, figure in (("few", few), ("many", many)):
                load = ["--game", game, "--batch", "1000", "--seconds", "8"]
                figure.values.append(ask(tools, nodes, "bench", "append", *load)["calls_per_second"] * 1_000)
    ratios = [many / few for many, few in zip(many.values, few.values)]
    return [few, many, Figure("1,000 shards / 8", ratios)]


def many_shards_bare(tools, repeats=5):
    """The same with the fewest groups and without producers: what is left when a call has few commands and no shard looks for repeats."""
    ratio = Figure("1,000 in 16 groups / 8, without producers")
    with scratch() as folder, cluster(tools, folder) as nodes:
        create_game(tools, nodes, "few", 8, 3)
        ask(tools, nodes, "game", "create", "many", "--shards", "1000", "--groups", "16", "--replicas", "3")
        load = lambda game: ask(tools, nodes, "bench", "append", "--game", game, "--batch", "1000", "--seconds", "8", "--without-producers")
        for _ in range(repeats):
            few = load("few")["calls_per_second"]
            ratio.values.append(load("many")["calls_per_second"] / few)
    return [ratio]


def run(tools):
    yield from under_load(tools)
    yield from many_shards(tools)
    yield from many_shards_bare(tools)

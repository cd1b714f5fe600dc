"""10,000 shards that nobody uses, on one node: what they cost, and how long a node takes to start with them."""

import time

from harness import Figure, Node, ask, create_game, scratch, stopping

GAMES, SHARDS = 10, 1_000
# Workers look at a shard less and less often, the longer it is at rest.
SETTLE_SECONDS = 180
MEASURED_SECONDS = 60
RESTARTS = 5


def cpu_seconds(pid):
    """What all threads of a process have run, by the scheduler's own clock: ticks miss or double what runs for microseconds."""
    # The id of clock_getcpuclockid(3). Unlike the sum over /proc/PID/task, this clock includes threads that have exited.
    return time.clock_gettime(~pid << 3 | 2)


def write(tools, one, game):
    """The same 200,000 events, whatever the number of shards."""
    load = ["--game", game, "--batch", "1000", "--rate", "20", "--in-flight", "8", "--seconds", "10"]
    ask(tools, [one], "bench", "append", *load)


def restart_seconds(tools, one, nodes):
    """Stops a node in order and returns the new one, and how long it took until it served."""
    one.stop()
    began = time.monotonic()
    nodes.append(Node(tools, one.folder))
    one = nodes[-1].ready()
    return one, time.monotonic() - began


def run(tools):
    many, few = Figure("start with 10,000 shards, s"), Figure("start with 100 shards, s")
    nodes = []
    with scratch() as folder, stopping(nodes):
        nodes.append(Node(tools, f"{folder}/many"))
        one = nodes[-1].ready()
        before = one.memory_mib()
        for game in range(GAMES):
            create_game(tools, [one], f"g{game}", SHARDS, 1)
        time.sleep(SETTLE_SECONDS)
        ran = cpu_seconds(one.process.pid)
        time.sleep(MEASURED_SECONDS)
        percent = (cpu_seconds(one.process.pid) - ran) / MEASURED_SECONDS * 100
        each = (one.memory_mib() - before) * 1024 / (GAMES * SHARDS)
        write(tools, one, "g0")
        nodes.append(Node(tools, f"{folder}/few"))
        other = nodes[-1].ready()
        create_game(tools, [other], "g0", 100, 1)
        write(tools, other, "g0")
        for _ in range(RESTARTS):
            one, took = restart_seconds(tools, one, nodes)
            many.values.append(took)
            other, took = restart_seconds(tools, other, nodes)
            few.values.append(took)
    ratios = [slow / quick for slow, quick in zip(many.values, few.values)]
    return [
        Figure("10,000 idle shards, percent of a core", [percent], ("<=", 1)),
        Figure("KiB of memory for each", [each], ("<=", 20)),
        many,
        few,
        Figure("start with 10,000 / with 100", ratios, ("<=", 3)),
    ]

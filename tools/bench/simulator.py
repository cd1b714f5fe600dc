"""The simulator's speed: client operations that it checks under faults, and the time that it simulates, by core.

`galoo-jepsen sim` over the same seeds each time, on all cores: with many clients who have several calls under way, each for another
player, as the client library does; and with few who have one, and leave time in which little happens. An operation is a command or a
read that was answered. Seconds are the process's own CPU time.
"""

import os
import re
import resource
import subprocess

from harness import Figure


def measured(binary, clients, calls, seeds):
    """Runs the seeds; returns the operations, the simulated seconds and the CPU time in seconds."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    command = [binary, "sim", "--seeds", str(seeds), "--clients", str(clients), "--calls", str(calls)]
    done = subprocess.run(command, stdout=subprocess.PIPE, text=True, check=True).stdout
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    seconds = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
    operations = sum(int(re.search(rf"(\d+) {what}", done)[1]) for what in ("commands", "reads"))
    return operations, int(re.search(r"(\d+) simulated seconds", done)[1]), seconds


def run(tools, repeats=5):
    operations = Figure("simulator, operations a core-second", goal=(">=", 20_000.0))
    simulated = Figure("simulated seconds a core-second", goal=(">=", 1_000.0))
    binary = os.path.join(os.path.dirname(tools.bench), "galoo-jepsen")
    for _ in range(repeats):
        done, _, seconds = measured(binary, clients=40, calls=8, seeds=50)
        operations.values.append(done / seconds)
        _, virtual, seconds = measured(binary, clients=3, calls=1, seeds=500)
        simulated.values.append(virtual / seconds)
    return [operations, simulated]

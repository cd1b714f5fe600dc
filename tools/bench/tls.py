"""Write throughput of a three-node cluster in secure mode, beside an insecure one, interleaved.

Usage on its own: tls.py GALOO [REPEATS [SECONDS]]

Calls carry 100 events or one event, and a quorum syncs every write.
"""

import contextlib
import os
import subprocess
import sys
from collections.abc import Iterator

from harness import Figure, Tools, ask, cluster, scratch, table

BATCHES = (100, 1)


@contextlib.contextmanager
def secure_mode(tools: Tools, folder: str) -> Iterator[None]:
    """Gives certificates to the nodes and the commands that start in the block."""
    certs = f"{folder}/certs"
    subprocess.run([tools.galoo, "cert", "init", "--certs-dir", certs], check=True, stdout=subprocess.DEVNULL)
    os.environ["GALOO_CERTS_DIR"] = certs
    try:
        yield
    finally:
        del os.environ["GALOO_CERTS_DIR"]


def events_per_second(tools: Tools, is_secure: bool, seconds: float) -> list[float]:
    """Measures a new cluster with each batch size."""
    with contextlib.ExitStack() as stack:
        folder = stack.enter_context(scratch())
        if is_secure:
            stack.enter_context(secure_mode(tools, folder))
        nodes = stack.enter_context(cluster(tools, folder))
        load = ["bench", "append", "--seconds", str(seconds), "--batch"]
        return [ask(tools, nodes, *load, str(batch))["calls_per_second"] * batch for batch in BATCHES]


def run(tools: Tools, repeats: int = 5, seconds: float = 10) -> list[Figure]:
    insecure = [Figure(f"insecure, events/s, {batch} a call") for batch in BATCHES]
    secure = [Figure(f"secure, events/s, {batch} a call") for batch in BATCHES]
    cost = [Figure(f"throughput lost to TLS in %, {batch} a call", goal=("<=", 15.0)) for batch in BATCHES]
    for repeat in range(repeats):
        # The order alternates, so that a drift of the machine affects both modes.
        order = (False, True) if repeat % 2 == 0 else (True, False)
        rates = {is_secure: events_per_second(tools, is_secure, seconds) for is_secure in order}
        for index, (without, with_tls) in enumerate(zip(rates[False], rates[True], strict=True)):
            insecure[index].values.append(without)
            secure[index].values.append(with_tls)
            cost[index].values.append(100 * (1 - with_tls / without))
        print(f"tls {repeat + 1}: insecure {rates[False][0]:,.0f}, secure {rates[True][0]:,.0f} events/s", flush=True)
    return [*insecure, *secure, *cost]


if __name__ == "__main__":
    galoo, *numbers = sys.argv[1:]
    sys.exit(1 if table(run(Tools(galoo, None, None, None), *map(int, numbers))) else 0)

"""Batches of events through HTTP, beside the same batches through gRPC.

Usage: http_ingest.py GALOO GALOO_BENCH [--quick]

Batches have 100 events with eight properties each, as JSON over HTTP/1.1 and as unary Append calls. Both use bodies
that are encoded beforehand and 16 persistent connections with one request in flight on each, without compression, API
keys or deduplication. Each run has a new node with a game of eight shards, which syncs before it responds. Afterwards,
SQL must count exactly the acknowledged events.
"""

from harness import Figure, Tools, create_game, node, psql, scratch
from rounds import FULL, Plan, main, ratio, rotated

GAME = "bench"
CONNECTIONS = 16
BATCH = 100
PROTOCOLS = {"grpc": "gRPC", "http": "HTTP"}


def run(tools: Tools, plan: Plan = FULL) -> list[Figure]:
    """Each measurement starts a new node, so that it inherits no background work."""
    sync = Figure("fdatasync, p50, ms")
    rates = {protocol: Figure(f"{name}, events/s") for protocol, name in PROTOCOLS.items()}
    retries = {protocol: Figure(f"{name}, retried batches") for protocol, name in PROTOCOLS.items()}
    for turn in range(plan.rounds):
        with scratch() as folder:
            sync.values.append(tools.fdatasync_ms(folder))
        for protocol in rotated(list(PROTOCOLS), turn):
            with scratch() as folder, node(tools, folder) as server:
                create_game(tools, [server], GAME, 8, 1)
                addr = server.http if protocol == "http" else server.grpc
                command = [tools.bench, "ingest", f"--protocol={protocol}", f"--addr={addr}", f"--game={GAME}"]
                report = tools.report(*command, f"--batch={BATCH}", *plan.load(CONNECTIONS, CONNECTIONS))
                count = int(psql(server.pg, GAME, "select count(*) from events"))
            if count != report["stored"]:
                raise SystemExit(f"{PROTOCOLS[protocol]} acknowledged {report['stored']} events; SQL counts {count}")
            rates[protocol].values.append(report["events_per_second"])
            retries[protocol].values.append(report["retries"])
        print(f"http_ingest: round {turn + 1} of {plan.rounds}, all acknowledged events are stored", flush=True)
    return [sync, *rates.values(), *retries.values(), ratio("HTTP / gRPC", rates["http"], rates["grpc"], (">=", 0.8))]


if __name__ == "__main__":
    main({"ingest": run})

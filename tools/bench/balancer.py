"""The balancer on paper: 100 nodes and 100,000 shards are dealt out, grow, lose a node and a zone, and drift.

`galoo-bench cluster` prints a table for each chapter; the figures are the worst of what the chapters ended with.
"""

from harness import Figure


def run(tools):
    chapters = tools.report(tools.bench, "cluster")
    worst = lambda name: [max(figures[name] for _, figures in chapters)]
    drifts = [figures["moves"] + figures["leads"] for name, figures in chapters if "drifts" in name]
    return [
        Figure("replicas out of place, at rest", worst("misplaced"), ("<=", 0)),
        Figure("bytes of the fullest node / mean, at rest", worst("bytes"), ("<=", 1.2)),
        Figure("load of the busiest leader / mean, at rest", worst("load"), ("<=", 1.2)),
        Figure("steps after ten drifts of 10 %", [sum(drifts)], ("<=", 0)),
        Figure("a chapter's slowest call, ms", [figures["call_ms"] for _, figures in chapters], ("<=", 1_000)),
    ]

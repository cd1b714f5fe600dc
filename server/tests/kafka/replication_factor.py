"""Usage: replication_factor.py GALOO

Starts one node, and creates topics with more replicas than it can provide.
"""

import sys

from checks import equal
from wire import Connection

from galoo_nodes import Cluster, expect

INVALID_REPLICATION_FACTOR = 38
REASON = "requests 3 replicas, but topics have 1"


def create(node, topic, replicas, validate_only=False):
    """Returns the error code and the message of the response."""
    entry = {"name": topic, "num_partitions": 1, "replication_factor": replicas, "assignments": [], "configs": []}
    connection = Connection(node.address("kafka"))
    [result] = connection.call("CreateTopics", 4, topics=[entry], timeout_ms=30_000, validate_only=validate_only).topics
    return result.error_code, result.error_message or ""


def main():
    with Cluster(sys.argv[1], 1, listeners=["kafka"]) as cluster:
        cluster.form()
        [node] = cluster.nodes
        for validate_only in [True, False]:
            code, message = create(node, "three", 3, validate_only)
            expect(code == INVALID_REPLICATION_FACTOR and REASON in message, f"the response: {code} {message!r}")
        equal([create(node, "one", 1), create(node, "default", -1)], [(0, "")] * 2)
        equal(sorted(topic["name"] for topic in cluster.cli("topic", "list")), ["default", "one"])


if __name__ == "__main__":
    main()

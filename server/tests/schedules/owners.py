"""Usage: owners.py GALOO

Checks in secure mode whose rights a schedule has after revocations, the drop of its owner, and restores.
"""

import sys

from galoo_nodes import expect, expect_equal, running, wait_until
from galoo_nodes.http_api import Api, client

PASSWORD = "a-long-password"
TICK = "INSERT INTO events (player_id, event_type) VALUES ('clock', 'tick')"


class World:
    """A secure cluster with the operator `root`. Every user has the same password."""

    def __init__(self, cluster):
        self.cluster, self.api = cluster, Api(cluster.nodes[0], "rpg")
        cluster.cli("game", "create", "rpg", "--shards", "1")
        cluster.cli("user", "set", "root", stdin=PASSWORD + "\n")
        cluster.cli("user", "grant", "root", "operator")

    def sql(self, query, user="root"):
        return self.api.sql(query, auth=(user, PASSWORD))

    def refused(self, query, user, reason):
        self.api.refused(query, reason, auth=(user, PASSWORD))

    def add_user(self, name, *roles):
        self.sql(f"CREATE USER {name} PASSWORD '{PASSWORD}'")
        for role in roles:
            self.sql(f"GRANT {role} ON GAME rpg TO {name}")

    def wait_for_next(self, name, state):
        query = f"SELECT count(*) FROM galoo.schedule_history WHERE schedule = '{name}' AND state = '{state}'"
        before = self.sql(query)
        wait_until(lambda: self.sql(query) != before, f"a run of {name} that is {state}")

    def states(self):
        return dict(self.sql("SELECT name, state FROM galoo.schedules"))


def no_escalation(world):
    world.add_user("ann", "analyst")
    world.sql("CREATE TABLE t (n bigint)")
    world.refused(f"CREATE SCHEDULE s EVERY '1s' AS ({TICK})", "ann", "permission denied")
    # Only the first statement is planned at the creation.
    world.sql(f"CREATE SCHEDULE later EVERY '1s' AS $$ TRUNCATE t; {TICK} $$", "ann")
    world.wait_for_next("later", "denied")
    # An operator who resumes a schedule does not lend it any rights.
    world.sql("ALTER SCHEDULE later PAUSE")
    world.sql("ALTER SCHEDULE later RESUME")
    world.wait_for_next("later", "denied")
    expect_equal(world.sql("SELECT count(*) FROM events"), [[0]], "the events")
    world.sql("DROP SCHEDULE later")


def only_sql_creates_schedules(world):
    """A gRPC request contains its owner, so CreatePipe must refuse a schedule."""

    def field(key, value):
        return key + bytes([len(value)]) + value

    # `every_ms` and `timeout_ms` are 1,000, and the owner is an operator certificate.
    schedule = field(b"\x0a", b"TRUNCATE t") + b"\x18\xe8\x07" + field(b"\x22", b"UTC") + b"\x30\xe8\x07"
    schedule += field(b"\x4a", b"\x08\x03")
    request = field(b"\x0a", field(b"\x0a", b"rpg") + field(b"\x12", b"s") + field(b"\x82\x14", schedule))
    response = client(world.cluster.ca_file).post(
        f"{world.cluster.nodes[0].url}/v1/rpc/galoo.pipes.v1.Pipes/CreatePipe",
        content=len(request).to_bytes(5, "big") + request,
        headers={"content-type": "application/grpc-web+proto"},
        auth=("ann", PASSWORD),
    )
    status = response.headers.get("grpc-message", "") + response.content.decode(errors="replace")
    expect("SCHEDULE" in status, f"the response: {response.headers} {response.content}")
    expect_equal(world.states(), {}, "the schedules")


def revocations(world):
    world.add_user("bob", "backend")
    world.sql(f"CREATE SCHEDULE tick EVERY '1s' AS ({TICK})", "bob")
    world.wait_for_next("tick", "succeeded")
    world.sql("ALTER SCHEDULE tick PAUSE", "ann")
    world.refused("ALTER SCHEDULE tick RESUME", "ann", "needs to own")
    world.sql("ALTER SCHEDULE tick RESUME", "bob")

    world.sql("REVOKE backend ON GAME rpg FROM bob")
    world.wait_for_next("tick", "denied")
    # The audit entry is stored before the history entry, unless that takes more than two seconds.
    audit = "SELECT DISTINCT principal, protocol, outcome FROM galoo.audit_log WHERE action = 'run_schedule'"
    wait_until(lambda: world.sql(audit) == [["user bob", "schedule", "denied"]], "the audit entry")
    world.sql("GRANT backend ON GAME rpg TO bob")
    # The same password gets a new verifier.
    world.sql(f"ALTER USER bob PASSWORD '{PASSWORD}'")
    world.wait_for_next("tick", "succeeded")


def drop_and_restore(world):
    world.sql("CREATE SCHEDULE clear EVERY '1s' AS (TRUNCATE t)", "ann")
    repository = str(world.cluster.scratch / "repository")
    world.cluster.cli("backup", "create", "--to", repository)
    world.sql("DROP USER bob")
    world.add_user("bob", "backend")
    expect_equal(world.states()["tick"], "orphaned", "the schedule of the dropped user")
    world.refused("ALTER SCHEDULE tick RESUME", "bob", "needs to own")
    world.refused("ALTER SCHEDULE tick RESUME", "root", "no longer exists")
    expect_equal(world.states()["tick"], "orphaned", "the schedule after the resumption")

    # The backup has the schedule of the first bob.
    world.cluster.cli("game", "drop", "rpg")
    world.cluster.cli("backup", "restore", "--from", repository, "--game", "rpg")
    expect_equal(world.states(), {"clear": "paused", "tick": "orphaned"}, "the restored schedules")
    world.sql("GRANT analyst ON GAME rpg TO ann")
    world.sql("ALTER SCHEDULE clear RESUME", "ann")
    world.wait_for_next("clear", "succeeded")


def main():
    with running(sys.argv[1], 1, is_secure=True) as cluster:
        world = World(cluster)
        for scenario in [no_escalation, only_sql_creates_schedules, revocations, drop_and_restore]:
            scenario(world)


if __name__ == "__main__":
    main()

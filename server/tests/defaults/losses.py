"""Default settings lose no data. Usage: losses.py GALOO SCENARIO..."""

import contextlib
import shlex

import redis
from confluent_kafka import KafkaError
from confluent_kafka.admin import AdminClient, NewTopic

from galoo_nodes import Cluster, expect, expect_equal, run_scenarios, running, wait_until
from galoo_nodes.backups import backups, verify
from galoo_nodes.http_api import Api

MINUTE_MS = 60_000
DAY_MS = 86_400_000
GROWTH_SECONDS_MAX = 60


@contextlib.contextmanager
def standalone(binary, *listeners):
    """Runs one node without a configuration. Its game `g` also stores the Redis keys."""
    with Cluster(binary, 1, config="", listeners=listeners, is_standalone=True) as cluster:
        cluster.flags += ["--redis-game", "g"]
        cluster.form()
        run(cluster, "game create g --shards 2")
        yield cluster


def run(cluster, command):
    return cluster.cli(*shlex.split(command))


def refused(cluster, name, command):
    """Requires that the argument parser or the node refuses a command, with an error that mentions `name`."""
    done = cluster.attempt(*shlex.split(command))
    expect(done.returncode in (2, 3) and name in done.stderr, f"expected a refusal that mentions {name!r}: {done}")


def state(cluster, player, game="g"):
    return Api(cluster.nodes[0], game).call("GET", f"players/{player}")["state"]


def redis_client(cluster):
    return redis.Redis("127.0.0.1", cluster.nodes[0].ports["redis"])


def ambiguous_minutes(binary):
    """Where a duration deletes data, `6m` could be meant as six months."""
    with standalone(binary) as cluster:
        run(cluster, "topic create t")
        run(cluster, "family set --game g bag --versions 2")
        fields = {
            "game alter g --retention": "events_retention_ms",
            "game alter g --history-retention": "history_retention_ms",
            "topic alter t --retention": "retention_ms",
            "family set --game g bag --ttl": "ttl_ms",
            "family track --game g bag --retention": "changes_retention_ms",
        }
        schedule = f"backup schedule --to {cluster.scratch}/repository --every 1d --keep"
        for command in [*fields, "topic create new --retention", schedule]:
            refused(cluster, "6min", f"{command} 6m")
        refused(cluster, "months", "game alter g --retention 12m")
        Api(cluster.nodes[0]).refused("CREATE TOPIC other WITH (retention = '6m')", "6m")

        for text, ms in [("180d", 180 * DAY_MS), ("6min", 6 * MINUTE_MS)]:
            for command, field in fields.items():
                expect_equal(run(cluster, f"{command} {text}")[field], ms, f"{command} {text}")
            run(cluster, f"{schedule} {text}")
            expect_equal(run(cluster, "backup status")["schedule"]["keep_ms"], ms, f"--keep {text}")
        run(cluster, "token issue g ann --ttl 15m")


def partial_declarations(binary):
    """A second declaration changes only the options that it names."""
    with standalone(binary) as cluster:

        def check(command, listing, expected):
            run(cluster, command)
            expect_equal(run(cluster, f"{listing} list --game g"), [expected], f"the declaration after {command}")

        family = run(cluster, "family set --game g bag --versions 3 --kind int --track 7d")
        run(cluster, "put --game g ann bag:gold 100")
        for command, change in [
            ("set --ttl 30d", {"ttl_ms": 30 * DAY_MS}),
            ("set --versions 2", {"versions": 2}),
            ("track", {}),
            ("track --retention 9d", {"changes_retention_ms": 9 * DAY_MS}),
        ]:
            family |= change
            check(f"family {command} --game g bag", "family", family)
        changes = Api(cluster.nodes[0]).call("GET", "changes?from=start")["changes"]
        expect_equal([change["new_value"] for change in changes], [100], "the unread changes")
        Api(cluster.nodes[0]).sql("ALTER FAMILY bag TRACK CHANGES")
        expect_equal(run(cluster, "family list --game g"), [family], "the family after a second TRACK CHANGES")

        declare = "invariant set g gold --cell wallet:gold"
        invariant = run(cluster, f"{declare} --floor 0 --conserved")
        for option, change in [("--ceiling 1000", {"ceiling": 1000}), ("--floor 1", {"floor": 1}), ("--conserved", {})]:
            invariant |= change
            check(f"{declare} {option}", "invariant", invariant)


def row_deletion(binary):
    """A forgotten cell, or an empty shell variable in its place, does not delete the row."""
    with standalone(binary) as cluster:
        for cell in ["bag:gold", "bag:gems", "stats:level", "mail:first"]:
            run(cluster, f"put --game g ann {cell} 1")
        for arguments in ["--delete", "'' --delete", "--delete --if-exists", "--delete --event reset"]:
            refused(cluster, "--row", f"put --game g ann {arguments}")
        refused(cluster, "--row", "put --game g ann bag:gold --delete --row")

        run(cluster, "put --game g ann bag:gold --delete")
        run(cluster, "put --game g ann mail --delete")
        expect_equal(state(cluster, "ann"), {"bag": {"gems": 1}, "stats": {"level": 1}}, "the remaining cells")
        run(cluster, "put --game g ann --delete --row")
        expect_equal(state(cluster, "ann"), {}, "the deleted row")


def incomplete_backup(binary):
    """A backup fails if it lacks a game. It first waits 15 seconds for the game."""
    with running(binary, 3) as cluster:
        run(cluster, "game create solitary --shards 1 --replicas 1")
        [shard] = cluster.shards("solitary")
        [victim] = [node for node in cluster.nodes if node.id in shard["voters"]]
        cluster.kill(victim)
        # The remaining nodes may have to elect leaders first.
        run(cluster, "topic create t --partitions 1")
        create = ["backup", "create", "--to", str(cluster.scratch / "repository")]
        done = cluster.attempt(*create)
        expect(done.returncode != 0 and "solitary" in done.stderr, f"a backup without the only game: {done}")

        cluster.restart(victim)
        run(cluster, "put --game solitary ann bag:gold 1")
        expect_equal(cluster.cli(*create)["omitted_games"], [], "the omitted games after the outage")


def incomplete_export(binary):
    """An export of state either fails, or has everything that an import needs to bring a Redis key back."""
    with standalone(binary, "redis") as cluster, redis_client(cluster) as client:
        for write, read in [
            ("RPUSH queue a b", "LRANGE queue 0 -1"),
            ("SADD friends a", "SMEMBERS friends"),
            ("ZADD ranks 1 a", "ZRANGE ranks 0 -1"),
            ("XADD feed 1-1 a b", "XRANGE feed - +"),
        ]:
            client.execute_command(*write.split())
            expected = client.execute_command(*read.split())
            done = cluster.attempt("export", "--state", "--game", "g")
            client.flushall()
            if done.returncode == 0:
                cluster.attempt(
                    "import", "--state", "--game", "g", "--source", write.split()[1], "-", stdin=done.stdout
                )
                expect_equal(
                    client.execute_command(*read.split()), expected, f"{read} after an export with exit code 0"
                )
                client.flushall()
            else:
                expect("Redis" in done.stderr, f"the error of the export: {done}")

        # An export of one family is complete without the lists.
        client.rpush("{ann}:queue", "a")
        run(cluster, "put --game g ann bag:gold 100")
        expect_equal(run(cluster, "export --state --game g --family bag")["value"], 100, "the export of a family")


def take_backups(cluster, count):
    """Takes backups in which ann has 0, 1, ... gold. Returns the repository and their ids."""
    repository = cluster.scratch / "repository"
    ids = []
    for gold in range(count):
        run(cluster, f"put --game g ann bag:gold {gold}")
        ids.append(run(cluster, f"backup create --to {repository}")["id"])
    return repository, ids


def backup_ids(cluster, repository):
    return {backup["id"] for backup in backups(cluster, repository)}


def restored_gold(cluster, repository, backup):
    run(cluster, f"backup restore --from {repository} --backup {backup} --game g --as copy")
    return state(cluster, "ann", "copy")["bag"]["gold"]


def manual_backups(binary):
    """A schedule deletes only its own backups."""
    with standalone(binary) as cluster:
        repository, manual = take_backups(cluster, 2)
        run(cluster, f"backup schedule --to {repository} --every 1s --keep 1s")
        manual.append(run(cluster, f"backup create --to {repository}")["id"])
        later = set()

        def has_later_backup_expired():
            ids = backup_ids(cluster, repository)
            later.update(backup for backup in ids if backup > manual[-1])
            return later - ids

        wait_until(has_later_backup_expired, "a scheduled backup to expire")
        run(cluster, "backup schedule --off")
        expect_equal(set(manual) - backup_ids(cluster, repository), set(), "the deleted manual backups")
        expect_equal(restored_gold(cluster, repository, manual[0]), 0, "the gold in the oldest backup")


def backup_deletion(binary):
    """`backup delete` deletes one backup, and keeps the files that it shares with others."""
    with standalone(binary) as cluster:
        repository, [oldest, middle, newest] = take_backups(cluster, 3)
        delete = f"backup delete --from {repository}"
        run(cluster, f"{delete} --backup {oldest}")
        refused(cluster, str(oldest), f"{delete} --backup {oldest}")
        refused(cluster, "--backup", delete)
        expect_equal(backup_ids(cluster, repository), {middle, newest}, "the remaining backups")
        verify(cluster, repository)
        expect_equal(restored_gold(cluster, repository, middle), 1, "the gold in a remaining backup")


def check_growth(cluster, game, pinned):
    """Waits until `game` has three replicas, while `pinned` keeps the one that `--replicas` gave it."""

    def replicas(name):
        return {len(shard["voters"]) for shard in cluster.shards(name)}

    wait_until(lambda: replicas(game) == {3}, f"{game} to have three replicas", GROWTH_SECONDS_MAX, poll_seconds=0.25)
    expect_equal(replicas(pinned), {1}, f"the replicas of {pinned}")
    [wanted] = [listed["replicas"] for listed in run(cluster, "game list") if listed["name"] == pinned]
    expect_equal(wanted, 1, f"the wanted replicas of {pinned}")
    cluster.check_replicas(game)


def restore_during_outage(binary):
    """A game that is restored while a node is down gets its replicas when the node returns."""
    with running(binary, 3, config="") as cluster:
        run(cluster, "game create g --shards 2")
        repository, _ = take_backups(cluster, 1)
        victim = cluster.nodes[-1]
        cluster.kill(victim)
        for arguments in ["--as pinned --replicas 1", "--as copy"]:
            run(cluster, f"backup restore --from {repository} --game g {arguments}")
        cluster.restart(victim)
        check_growth(cluster, "copy", "pinned")


def grown_cluster(binary):
    """A game that was created on one node gets three replicas when two more join."""
    with standalone(binary) as cluster:
        run(cluster, "game create pinned --shards 1 --replicas 1")
        run(cluster, "put --game g ann bag:gold 100")
        for _ in range(2):
            node = cluster.new_node()
            node.flags += ["--join", cluster.nodes[0].grpc]
            cluster.restart(node)
            cluster.nodes.append(node)
            [node.id] = [member["id"] for member in run(cluster, "node list") if member["grpc"] == node.grpc]
        check_growth(cluster, "g", "pinned")


def replication_factor(binary):
    """A topic that requests more replicas than it would get is refused."""
    with standalone(binary, "kafka") as cluster:
        admin = AdminClient({"bootstrap.servers": cluster.nodes[0].address("kafka")})

        def error_code(topic, factor, **options):
            error = admin.create_topics([NewTopic(topic, 1, factor)], **options)[topic].exception()
            return error and error.args[0].code()

        for factor, validate_only in [(3, False), (3, True), (2, False), (5, False)]:
            code = error_code(f"factor{factor}", factor, validate_only=validate_only)
            expect_equal(code, KafkaError.INVALID_REPLICATION_FACTOR, f"the error of replication factor {factor}")
        expect_equal([error_code("single", 1), error_code("default", -1)], [None, None], "the errors of valid factors")
        expect_equal(sorted(topic["name"] for topic in run(cluster, "topic list")), ["default", "single"], "the topics")


def local_file_sink(binary):
    """In a cluster, a relative path would scatter a sink's files over the nodes' data directories."""
    with running(binary, 3) as cluster:
        run(cluster, "game create g --shards 1")
        refused(cluster, "s3://", "sink create a --game g --files archive")
        refused(cluster, "s3://", "sink create b --game g --files lake/events --format ndjson")
        for node in cluster.nodes:
            Api(node).refused(f"CREATE SINK s{node.id} TO FILES 'archive{node.id}'", "s3://")
        expect_equal(run(cluster, "sink list --game g"), [], "the sinks")

    with standalone(binary) as cluster:
        run(cluster, "sink create a --game g --files archive")


def conserved_hash_expiry(binary):
    """The expiry of a hash would change the sum of its conserved cells."""
    with standalone(binary, "redis") as cluster, redis_client(cluster) as client:
        run(cluster, "invariant set g gold --cell wallet:gold --conserved")
        run(cluster, "invariant set g level --cell stats:level --floor 0")
        run(cluster, "put --game g ann wallet:gold 100 --source")
        year_2100 = 4_102_444_800
        times = {"EXPIRE": 3600, "PEXPIRE": 3_600_000, "EXPIREAT": year_2100, "PEXPIREAT": year_2100 * 1000}
        for (command, time), is_transaction in zip(times.items(), [False, False, False, True], strict=True):
            pipeline = client.pipeline(transaction=is_transaction).execute_command(command, "{ann}:wallet", time)
            try:
                reply = pipeline.execute()
            except redis.ResponseError as error:
                reply = error
            expect(isinstance(reply, redis.ResponseError) and "conserved" in str(reply), f"{command}: {reply}")
        expect_equal(client.ttl("{ann}:wallet"), -1, "the TTL of the wallet")

        client.hset("{ann}:stats", "level", 1)
        expect(client.expire("{ann}:stats", 3600), "a hash with only bounded cells cannot expire")


if __name__ == "__main__":
    run_scenarios(
        ambiguous_minutes,
        partial_declarations,
        row_deletion,
        incomplete_backup,
        incomplete_export,
        manual_backups,
        backup_deletion,
        restore_during_outage,
        grown_cluster,
        replication_factor,
        local_file_sink,
        conserved_hash_expiry,
    )

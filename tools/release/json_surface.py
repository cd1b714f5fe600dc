"""Records the JSON keys of the commands that need no cluster and that `scenarios.JSON_SCENARIO` does not run."""

from pathlib import Path

import scenarios
from nodes import Deployment

# The commands on single API keys are missing, because a transcript cannot refer to a generated id. So are those
# that need a webhook, which the node does not allow. `backup release` is refused until the backup that the schedule has
# started is complete.
SCENARIO = """
    run 0 cluster upgrade --json
    run 0 cluster confirm-clock --json
    run 0 node skip-catch-up --json
    run 0 whoami --json
    run 0 game create g --shards 1
    run 0 game limit g 50000 --json
    run 0 game alter g --history-retention 1d --json
    run 0 game list --json
    run 0 invariant set g gold --cell wallet:gold --floor 0 --json
    run 0 invariant list g --json
    run 0 leaderboard create g xp --cell stats:xp --json
    run 0 put --game g ann stats:xp 5
    run 0 transact g --increment ann wallet:gold 5 --increment bob wallet:gold 7 --json
    run 0 leaderboard list g --json
    run 0 leaderboard top g xp --json
    run 0 leaderboard rank g xp ann --json
    run 0 player history g ann --json
    run 0 leaderboard entries g xp --json
    run 0 leaderboard remove g xp ann --all-periods --json
    run 0 leaderboard drop g xp --json
    run 0 leaderboard create g laps --family laps --metadata car --period season --season-start 2024-01-01 \
        --season-length 3650d --end-events --json
    run 0 transact g --put ann laps:monza 81 --put ann car:monza red
    run 0 leaderboard top g laps --partition monza --json
    run 0 leaderboard list g --json
    run 0 game alter g --replicas 1 --json
    run 0 family track --game g wallet --retention 1d --json
    run 0 family alter --game g wallet --versions 2 --json
    run 0 family list --game g --json
    run 0 put --game g ann wallet:gold --max 6 --ttl 1d --json
    run 0 watch --game g --from-start --until-now --json
    run 0 watch --game g --snapshot --until-now --json
    run 0 family untrack --game g wallet --json
    run 0 get --game g ann --limit 1 --json
    run 0 entity-kind declare g guilds --prefix guild: --json
    run 0 entity-kind list g --json
    run 0 entity-kind drop g guilds --json
    run 0 index declare g richest --column wallet:gold --unique --json
    run 0 index list g --json
    run 0 index query g richest --limit 1 --family wallet --json
    run 0 index drop g richest --json
    write 0 events.ndjson '{"player_id":"device","ts_ms":1704067200000,"event_type":"login","level":1}'
    run 0 import {dir}/events.ndjson --dry-run --json
    run 0 import --game g {dir}/events.ndjson
    run 0 property index --game g level --json
    run 0 property indexes --game g --json
    run 0 property index --game g level --drop --json
    run 0 import --game g {dir}/events.ndjson --undo --dry-run --json
    run 0 import --game g {dir}/events.ndjson --undo --json
    run 0 alias --game g device ann --json
    poll 0 alias --game g device --remove --json
    run 0 token issue g ann --read wallet --anonymous-id device-0123456789abcdef0123456789abcdef --json
    run 0 token revoke g ann --json
    run 0 token revoke-all g --json
    run 0 sql --game g -c 'CREATE JOB bonus AS UPDATE players SET xp = xp + 1 WHERE xp > 0'
    run 0 job wait --game g bonus --json
    run 0 job list --game g --json
    run 0 sql --game g -c 'CREATE TABLE runs (n bigint)'
    run 0 sql --game g -c "CREATE SCHEDULE nightly EVERY '30 days' AS (INSERT INTO runs VALUES (1))"
    run 0 schedule pause nightly --game g --json
    run 0 schedule resume nightly --game g --json
    poll 0 schedule list --game g --json
    run 0 schedule drop nightly --game g --json
    run 0 alert list --game g --json
    run 0 invariant drop g gold --json
    run 0 topic create events --partitions 2 --json
    run 0 topic alter events --retention 7d --json
    run 0 topic create latest --cleanup-policy compact --compaction-lag-max 1d --json
    run 0 topic list --json
    run 0 topic create out
    run 0 source create load --game g --topic events --json
    run 0 source pause load --game g --json
    run 0 source resume load --game g --json
    poll 0 source list --game g --json
    run 0 source replay load --game g --json
    run 0 source drop load --game g --json
    run 0 sink create sales --game g --type purchase --topic out --json
    run 0 sink pause sales --game g --json
    run 0 sink resume sales --game g --json
    poll 0 sink list --game g --json
    run 0 sink drop sales --game g --json
    run 0 topic drop events --json
    run 0 key create g --scope ingest --name web --json
    run 0 key list g --json
    run 0 key create --scope kinesis --name servers --json
    run 0 key list --json
    run 0 backup create --to {dir}/backups --json
    run 0 backup list --from {dir}/backups --json
    run 0 backup verify --from {dir}/backups --json
    run 0 backup restore --from {dir}/backups --game g --as restored --json
    poll 0 backup restore-status --json
    run 0 backup resume-retention --game restored --json
    run 0 backup schedule --to {dir}/backups --every 6h --keep 7d --json
    poll 0 backup status --json
    run 0 backup schedule --off --json
    poll 0 backup release {dir}/backups --json
    run 0 debug bundle --out {dir}/bundle.tar.gz --json --addr {addr}
    password 0 user set admin --operator
    write 0 password password
    password 0 user set analyst --user admin --password-file {dir}/password
    run 0 user grant analyst analyst --game g --json --user admin --password-file {dir}/password
    run 0 user limit analyst 100 --json --user admin --password-file {dir}/password
    run 0 user grants --json --user admin --password-file {dir}/password
    run 0 user revoke analyst analyst --game g --json --user admin --password-file {dir}/password
    run 0 cert init --certs-dir {dir}/certs --json
    run 0 cert node --certs-dir {dir}/certs --hosts 127.0.0.1 --out {dir}/node-certs --json
    run 0 cert operator --certs-dir {dir}/certs --out {dir}/operator-certs --json
    run 0 cert list --certs-dir {dir}/certs --json
    stop 0
    run 0 recover {dir}/node1 --out {dir}/recovered --dry-run --json
"""


def record(binary: Path, scratch: Path) -> list[str]:
    """Returns the `json-standalone` transcript."""
    with Deployment(binary, scratch, 1) as deployment:
        deployment.start()
        return scenarios.record(deployment, SCENARIO)

"""Bulk updates: a job with a rejected row, and one that is paused before its last rows."""

from feature_steps import galoo

from features.feature import Feature, Steps, saga, write_all

FANS = [f"fan{number:02}" for number in range(16)]
REFUND = (
    "CREATE JOB IF NOT EXISTS refund AS UPDATE players SET gems = gems + 90 WHERE player_id LIKE 'fan%' AND gems > 7"
)
STATE = "SELECT state, remaining > 0 FROM galoo.jobs WHERE name = '{}'"


class Jobs(Feature):
    row_kinds = ("job", "job part", "pending job row", "rejected job row")

    def backed_up_writes(self) -> Steps:
        yield galoo("invariant set saga gems --cell purse:gems --ceiling 104")
        yield write_all({fan: {"purse:gems": number, "purse:stars": 0} for number, fan in enumerate(FANS)})
        yield saga(REFUND, [])
        yield saga(STATE.format("refund"), [["completed", False]], waits=True)
        yield saga(
            "CREATE JOB slow WITH (rows_per_second = 3) AS "
            "UPDATE players SET stars = stars * 2 + 1 WHERE player_id LIKE 'fan%' AND stars < 100",
            [],
        )
        yield saga("SELECT changed > 0 FROM galoo.jobs WHERE name = 'slow'", [[True]], waits=True)
        yield saga("PAUSE JOB slow", [])

    def archived_writes(self) -> Steps:
        yield saga(STATE.format("slow"), [["paused", True]])
        yield saga("CREATE JOB cleanup AS DELETE FROM state WHERE player_id = 'fan00' AND qualifier = 'gems'", [])
        yield saga("WAIT FOR JOB cleanup", [])

    def unflushed_writes(self) -> Steps:
        yield saga("CREATE JOB gift AS INSERT INTO players (player_id, gems, stars) VALUES ('fan99', 1, 500)", [])
        yield saga("WAIT FOR JOB gift", [])

    def new_writes(self, is_restored: bool) -> Steps:
        yield saga("RESUME JOB slow", [])
        # A name runs once.
        yield saga(REFUND, [])
        rejected = "SELECT player_id FROM galoo.job_rejections WHERE job = 'refund'"
        yield saga(f"CREATE JOB retry AS UPDATE players SET gems = 104 WHERE player_id IN ({rejected})", [])
        yield saga("WAIT FOR JOB retry", [])

    def effects(self, is_restored: bool) -> Steps:
        yield saga("WAIT FOR JOB slow", [])
        yield saga("SELECT count(*) FROM players WHERE stars = 1", [[len(FANS)]])

    def reads(self) -> Steps:
        yield saga("SELECT name, state, selected, changed, rejected, remaining FROM galoo.jobs ORDER BY 1")
        yield saga("SELECT job, player_id FROM galoo.job_rejections", [["refund", FANS[-1]]])
        yield saga("SELECT player_id, gems, stars FROM players WHERE player_id LIKE 'fan%' ORDER BY 1")

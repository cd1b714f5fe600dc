"""Jobs on kinds and expiry times, writes that skip periodic leaderboards or name a summand, and a rollback."""

import time

from feature_steps import Step, galoo

from features.feature import Feature, Steps, put_cells, query, start_paused_job

GAME = "vault"
RUNNERS = [f"runner{number:02}" for number in range(12)]
IMPORT = f"import --state --game {GAME} --skip-periodic-leaderboards runners.csv"
CELLS = "SELECT player_id, qualifier, value, kind, expires_at FROM state_cells WHERE family = 'run' ORDER BY 1, 2"


class CellUpdates(Feature):
    row_patterns = ('name: "bonus".*state: Paused', 'name: "retype".*state: Paused')

    def rollback(self, player: str) -> Step:
        command = f"player rollback {GAME} {player} --to {self.before_ms} --family duel"
        return galoo(command, [{}], is_partial=True)

    def backed_up_writes(self) -> Steps:
        season = "--period season --season-start 2024-01-01 --season-length 36500d"
        yield galoo(f"leaderboard create {GAME} total --cell run:km --mode sum")
        yield galoo(f"leaderboard create {GAME} season --cell run:km --mode sum {season}")
        yield galoo(f"leaderboard create {GAME} duels --cell duel:rating --mode latest {season}")
        yield put_cells(GAME, {name: {"run:km": n + 0.5, "run:laps": n} for n, name in enumerate(RUNNERS)})
        yield put_cells(GAME, {name: {"duel:rating": 1_000} for name in RUNNERS[:3]})
        time.sleep(0.1)
        self.before_ms = time.time_ns() // 1_000_000
        time.sleep(0.1)
        yield put_cells(GAME, {name: {"duel:rating": 5} for name in RUNNERS[:3]})

        bonus = "UPDATE players SET km = km + 1 WHERE player_id LIKE 'runner%'"
        yield from start_paused_job(GAME, "bonus", bonus, ", skip_periodic_leaderboards = true")
        retype = "UPDATE state_cells SET kind = 'float', expires_at = '2199-01-01' WHERE qualifier = 'laps'"
        yield from start_paused_job(GAME, "retype", retype)

    def archived_writes(self) -> Steps:
        (self.original.directory / "runners.csv").write_text("player_id,run:km\nwalker,7.25\n")
        yield galoo(IMPORT)
        yield query(GAME, "UPDATE players SET km = km + 0.25 WHERE player_id = 'walker'", [])
        yield self.rollback(RUNNERS[0])

    def unflushed_writes(self) -> Steps:
        yield query(GAME, "UPDATE players SET km = km + 2 WHERE player_id = 'walker'", [])
        yield self.rollback(RUNNERS[1])

    def new_writes(self, is_restored: bool) -> Steps:
        yield query(GAME, "RESUME JOB bonus", [])
        yield query(GAME, "RESUME JOB retype", [])
        yield self.rollback(RUNNERS[2])

    def effects(self, is_restored: bool) -> Steps:
        yield query(GAME, "WAIT FOR JOB bonus", [])
        yield query(GAME, "WAIT FOR JOB retype", [])

    def reads(self) -> Steps:
        yield query(GAME, CELLS)
        yield query(GAME, "SELECT leaderboard, rank, player_id, score FROM leaderboards ORDER BY 1, 2, 3")

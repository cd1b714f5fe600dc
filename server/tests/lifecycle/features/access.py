"""Roles, API keys and player tokens. A revocation takes some seconds to reach every node."""

from deployment import FORGOTTEN, GAME, eventually

from galoo_nodes.sdk import galoo

from .feature import Feature, execute, refusal, totals
from .state import commit, expect_cells


def expect_viewer(cluster, **credentials):
    with cluster.connect(**credentials) as game:
        game.get("ann", family="none")
        refusal(galoo.PermissionDenied, lambda: commit(game, [("ann", "put", "none", "none", 1)]))


def expect_refused(cluster, error_type, player="ann", **credentials):
    with cluster.connect(**credentials) as game:
        eventually(lambda: refusal(error_type, lambda: game.get(player, family="client")))


class Roles(Feature):
    """One user is always a viewer. Each round also moves that role between two others."""

    USERS = ("even", "odd")

    def define(self, cluster):
        execute(cluster.game, *(f"CREATE USER {user} PASSWORD 'secret-{user}'" for user in ("always", *self.USERS)))
        execute(cluster.game, f"GRANT viewer ON GAME {GAME} TO always")

    def write(self, cluster, round):
        self.viewer, other = self.USERS[round % 2], self.USERS[1 - round % 2]
        execute(cluster.game, f"GRANT viewer ON GAME {GAME} TO {self.viewer}")
        try:
            execute(cluster.game, f"REVOKE viewer ON GAME {GAME} FROM {other}")
        except galoo.GalooError as error:
            # The grant is absent in the first round, after a restore, and when the statement is repeated.
            if "has no grant" not in str(error):
                raise

    def check(self, cluster):
        for user in ("always", *self.USERS):
            if user in ("always", self.viewer):
                expect_viewer(cluster, auth=(user, f"secret-{user}"))
            else:
                expect_refused(cluster, galoo.PermissionDenied, auth=(user, f"secret-{user}"))

    def after_restore(self, cluster):
        # The log archive has the later round, and a restore does not undo its revocation.
        self.viewer = None


class ApiKeys(Feature):
    """Each round creates a key, and revokes the previous one."""

    def define(self, cluster):
        self.valid, self.revoked = [], []

    def write(self, cluster, round):
        for key in self.valid:
            try:
                cluster.cli("key", "revoke", GAME, key["id"])
            except AssertionError:
                # The command is repeated after an unknown outcome, and then fails if its first attempt took effect.
                if key["id"] in [listed["id"] for listed in cluster.cli("key", "list", GAME)]:
                    raise
        self.revoked += self.valid
        self.valid = [cluster.cli("key", "create", GAME, "--scope", "viewer")]

    def check(self, cluster):
        for key in self.valid:
            expect_viewer(cluster, api_key=key["key"])
        for key in self.revoked:
            expect_refused(cluster, galoo.Unauthenticated, api_key=key["key"])

    def after_restore(self, cluster):
        # As for the roles.
        self.valid, self.revoked = [], self.revoked + self.valid


class PlayerTokens(Feature):
    """A token lasts until its player is forgotten or its game is restored."""

    def define(self, cluster):
        self.tokens, self.ended = {}, []
        self.issue(cluster)

    def issue(self, cluster):
        for player in {"ann", FORGOTTEN} & set(cluster.players):
            self.tokens[player] = cluster.game.issue_token(player, write_families=["client"]).token

    def write(self, cluster, round):
        for player, token in self.tokens.items():
            with cluster.connect(api_key=token) as game:
                commit(game, [(player, "increment", "client", "launches")])
            self.rows.append((player, 1))

    def check(self, cluster):
        for player, token in self.ended:
            expect_refused(cluster, galoo.Unauthenticated, player, api_key=token)
        expect_refused(cluster, galoo.PermissionDenied, "bob", api_key=self.tokens["ann"])
        expect_cells(cluster.game, "client", totals(self.rows))

    def forget(self, player):
        super().forget(player)
        self.ended.append((player, self.tokens.pop(player)))

    def after_restore(self, cluster):
        self.ended += self.tokens.items()
        self.issue(cluster)

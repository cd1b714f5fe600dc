"""Player tokens: a game's signing secret, a valid token and a revoked one."""

from dataclasses import replace

from feature_steps import Step, galoo

from features.feature import Feature, Steps, change, write

INVALID = {"status": 401}


def issue(name: str, player: str) -> Step:
    grant = {"read_families": ["pet"], "write_families": ["save"], "ttl_ms": 86_400_000}
    return Step(["issue_token", name, "issuer", f"saga/players/{player}/tokens", grant], volatile=("expires_ms",))


def read(token: str, player: str, expected: object = None) -> Step:
    return Step(["http", token, f"saga/players/{player}?family=save"], expected, volatile=("version",))


class PlayerTokens(Feature):
    def backed_up_writes(self) -> Steps:
        (key,) = self.original.galoo("key", "create", "saga", "--scope", "backend", "--name", "issuer")
        self.keys["issuer"] = key["key"]
        yield issue("token of ann", "ann")
        yield issue("revoked token", "bob")
        yield galoo("token revoke --game saga bob")
        yield issue("token of bob", "bob")
        yield write("ann", change("save:slot", 1), key="token of ann")

    def new_writes(self, is_restored: bool) -> Steps:
        if is_restored:
            yield read("token of ann", "ann", INVALID)
        else:
            yield write("ann", change("save:slot", 2), key="token of ann")
            yield write("ann", change("pet:level", 99), expected={"status": 403}, key="token of ann")
        yield issue("new token", "cid")
        yield replace(read("new token", "cid", {"player_id": "cid"}), waits=True)
        yield write("cid", change("save:slot", 3), key="new token")

    def local_reads(self) -> Steps:
        yield replace(read("token of ann", "ann", {"player_id": "ann"}), expires=True)
        yield replace(read("token of bob", "bob", {"player_id": "bob"}), expires=True)
        yield read("revoked token", "bob", INVALID)

"""Indexes on state: a unique one with its claims, and one with an entry for each cell of a family."""

from feature_steps import YEAR_2199_MS, Step, galoo

from features.feature import Feature, Steps, change, saga, write, write_all

TAKEN = {"status": 409, "unique_index": "names"}
SWORDS = {"equals": ["sword"], "lt": 100}


def offer(name: str, item: str, price: int) -> dict[str, object]:
    return {f"offer:{name}": {"item": item, "price": price}}


def query(index: str, **fields: object) -> Step:
    return Step(["http", "operator", f"saga/indexes/{index}/query", fields], volatile=("version", "cursor"))


class Indexes(Feature):
    row_kinds = ("indexes", "index entry", "claim")

    def backed_up_writes(self) -> Steps:
        # One index is built from existing cells, and the other is maintained from the start.
        yield write_all({name: {"account:name": name.title()} for name in ("ann", "bob", "cid", "gus")})
        yield galoo("index declare saga names --column account:name --unique --ignore-case")
        yield galoo("index declare saga offers --column offer/item --column offer/price")
        yield write_all({"ann": offer("a", "sword", 120) | offer("b", "sword", 80), "bob": offer("c", "sword", 95)})
        yield write("cid", change("offer:d", {"item": "sword", "price": 60}, expires_at_ms=YEAR_2199_MS))
        yield write("dee", change("account:name", "Dee", expires_at_ms=YEAR_2199_MS))

    def archived_writes(self) -> Steps:
        yield write_all({"ann": {"account:name": "Bob"}, "bob": {"account:name": "Ann"}})

    def unflushed_writes(self) -> Steps:
        yield write_all({"eve": {"account:name": "Éve"} | offer("e", "sword", 70)})
        self.cursor = self.client.run(query("offers", **SWORDS, limit=1).request)["cursor"]

    def new_writes(self, is_restored: bool) -> Steps:
        for name in ["ANN", "cid", "dee"] if is_restored else ["ANN", "cid", "dee", "éVE"]:
            yield write("fay", change("account:name", name), expected=TAKEN)
        yield write("cid", change("account:name", "Sid"))
        yield write("fay", change("account:name", "CID"))
        yield write_all({"ann": offer("a", "sword", 90) | offer("b", "gem", 80)})

    def reads(self) -> Steps:
        yield query("offers", **SWORDS)
        yield query("names", equals=["cid"])
        yield saga("SELECT player_id, name FROM players WHERE lower(name) IN ('ann', 'bob', 'sid', 'gus') ORDER BY 1")
        yield saga("SELECT name, keys, is_unique, ignore_case, is_ready FROM galoo.indexes ORDER BY 1")

    def local_reads(self) -> Steps:
        yield query("offers", **SWORDS, cursor=self.cursor)

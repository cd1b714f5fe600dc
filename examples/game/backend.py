"""The data layer of a small online game. docs/backends/data-modelling.md explains each feature.

A web framework would authenticate the player, check any receipt or consent, and then call a method of `Backend`. A
method that breaks a rule of the game raises `galoo.Rejected` and changes nothing. The backend keeps no state, so any
number of copies can run.

The game needs the invariants `gold` and `items`, which the SDK cannot declare. The guide has their commands.
"""

import contextlib
import itertools
import time
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import Any

import galoo

DAY_MS = 86_400_000
# 5 January 1970 was a Monday.
FIRST_MONDAY_MS = 4 * DAY_MS

STARTING_GOLD = 100
GOLD_PACK = 500
SHOP_PRICES = {"sword": 30, "shield": 20, "potion": 5}
QUEST_MATCHES = 3
QUEST_GOLD = 25
WEEKLY_PRIZES = (300, 200, 100)
ENERGY_MAX = 20
ENERGY_POINT_MS = 5 * 60_000
# The families that a game client follows.
PUSHED_FAMILIES = ("wallet", "items", "mail")
# This entity receives the gold and items that are due to erased accounts, so that their sums stay conserved.
UNCLAIMED = "house:unclaimed"
UPDATE_ATTEMPTS_MAX = 5

Rows = dict[str, galoo.Player]


def system_time_ms() -> int:
    return time.time_ns() // 1_000_000


def check_positive(name: str, amount: int) -> None:
    # The invariants permit a negative transfer, which would take from its receiver.
    if amount <= 0:
        raise ValueError(f"{name} must be positive, not {amount}")


def account(tx: galoo.Writes, player_id: str) -> galoo.PlayerWrite:
    """Adds a write that requires the account to exist. Any other write would create an erased player's row again."""
    return tx.player(player_id).require_exists("profile", "name")


def pay(tx: galoo.Writes, payer: str, payee: str, gold: int) -> None:
    check_positive("gold", gold)
    tx.player(payer).increment("wallet", "gold", -gold)
    tx.player(payee).increment("wallet", "gold", gold)


def hand_over(tx: galoo.Writes, giver: str, taker: str, item: str, count: int) -> None:
    check_positive("count", count)
    tx.player(giver).increment("items", item, -count)
    tx.player(taker).increment("items", item, count)


def release(tx: galoo.Writes, escrow: galoo.Player, taker: str) -> None:
    """Moves the items of an auction or a parcel to a player, and deletes the escrow's row."""
    if not escrow.cells:
        raise galoo.Rejected(f"{escrow.player_id} no longer exists", code="precondition_failed")
    tx.player(escrow.player_id).delete_row()
    for item, count in escrow.state["items"].items():
        tx.player(taker).increment("items", item, count)


@dataclass(frozen=True)
class Backend:
    """The game's operations. Threads can share it. Player ids must not contain a colon, which marks an entity."""

    game: galoo.Game
    now_ms: Callable[[], int] = system_time_ms
    week_ms: int = 7 * DAY_MS

    def declare(self) -> None:
        """Declares the entities, indexes, tracked families and leaderboards. Call it at every start."""
        game = self.game
        for name, prefix in [
            ("auctions", "auction:"),
            ("parcels", "parcel:"),
            ("guilds", "guild:"),
            ("houses", "house:"),
            ("matches", "match:"),
            ("receipts", "receipt:"),
            ("weeks", "week:"),
        ]:
            game.declare_entity_kind(name, prefix=prefix)

        game.declare_index("player_names", [("profile", "name")], unique=True, ignore_case=True)
        game.declare_index("guild_names", [("guild", "name")], unique=True, ignore_case=True)
        game.declare_index("lots", [("lot", "item"), ("lot", "price")])
        game.declare_index("members", [("profile", "guild")])
        game.declare_property_index("match_id")
        for family in PUSHED_FAMILIES:
            game.track_changes(family, retention_ms=7 * DAY_MS)

        game.declare_leaderboard(
            "weekly",
            "stats",
            "xp",
            mode="sum",
            period="season",
            season_start_ms=FIRST_MONDAY_MS,
            season_length_ms=self.week_ms,
            periods_retained=52,
            end_events=True,
        )
        game.declare_leaderboard(
            "national",
            "stats",
            "best",
            partition_family="profile",
            partition_qualifier="country",
            metadata_family="stats",
            metadata_qualifier="last_match",
        )

    # Stored ids. Since a lot, a parcel or a ranking stored an id, its account may have been erased or merged.

    def current_accounts(self, player_ids: Iterable[str]) -> dict[str, str]:
        """Maps each id to its account, which for a merged guest is another id. Omits the ids without an account."""
        accounts = {}
        for row in self.game.get_many(player_ids, family="profile", qualifier="name"):
            if row.cells:
                accounts[row.player_id] = row.player_id
                continue
            # Aliasing an id to itself creates nothing. It returns the player of an alias, and is otherwise refused.
            with contextlib.suppress(galoo.Rejected):
                owner = self.game.alias(row.player_id, row.player_id).player_id
                if self.game.get(owner, family="profile", qualifier="name").cells:
                    accounts[row.player_id] = owner
        return accounts

    def payee(self, tx: galoo.Writes, player_id: str) -> str:
        """Returns the row that receives a stored id's gold and items, and requires that its account still exists."""
        account_id = self.current_accounts([player_id]).get(player_id)
        if account_id is None:
            return UNCLAIMED
        account(tx, account_id)
        return account_id

    def update(self, row_id: str, decide: Callable[[Rows, galoo.Writes], None], sources: Iterable[str] = ()) -> None:
        """Calls `Game.update`, and decides again if an account has disappeared between its lookup and the commit."""
        for attempt in range(1, UPDATE_ATTEMPTS_MAX + 1):
            try:
                return self.game.update([row_id], decide, sources=sources)
            except galoo.Rejected as rejected:
                # A write to an alias is a `cell_conflict`. A rejection that `decide` has raised names no write.
                is_stale = rejected.code in ("precondition_failed", "cell_conflict") and rejected.write is not None
                if not is_stale or attempt == UPDATE_ATTEMPTS_MAX:
                    raise

    # Accounts and saves

    def register(self, player_id: str, name: str, country: str) -> None:
        """Creates an account, also for a guest. Raises `galoo.UniqueViolation` if the name is taken."""
        tx = self.game.transaction()
        player = tx.player(player_id).require_absent("profile", "name")
        player.put("profile", "name", name).put("profile", "country", country)
        player.increment("wallet", "gold", STARTING_GOLD)
        tx.commit(sources=["gold"])

    def rename(self, player_id: str, name: str) -> None:
        """Takes a new name and frees the old one."""
        tx = self.game.transaction()
        account(tx, player_id).put("profile", "name", name)
        tx.commit()

    def find_player(self, name: str) -> str | None:
        entry = self.game.index("player_names").find(name)
        return entry.player_id if entry else None

    def issue_token(self, player_id: str) -> str:
        """Returns the credential with which a game client follows its own state and writes its settings."""
        return self.game.issue_token(player_id, read_families=PUSHED_FAMILIES, write_families=["settings"]).token

    def load_save(self, player_id: str) -> tuple[dict[str, Any], int]:
        """Returns the save and its version, which is 0 for a new player."""
        cells = self.game.get(player_id, family="saves", qualifier="main").cells
        return (cells[0].value, cells[0].version) if cells else ({}, 0)

    def store_save(self, player_id: str, save: Mapping[str, Any], version: int) -> None:
        """Replaces the save, unless another device or a migration has changed it since `version`."""
        tx = self.game.transaction()
        account(tx, player_id).require_version(version, "saves", "main").put("saves", "main", save)
        tx.commit()

    # The economy

    def inventory(self, player_id: str) -> dict[str, int]:
        cells = self.game.get(player_id, family="items").cells
        return {cell.qualifier: cell.value for cell in cells if cell.value > 0}

    def buy(self, order_id: str, player_id: str, item: str, count: int) -> None:
        """Buys from the shop. A repeated `order_id` has no further effect."""
        check_positive("count", count)
        tx = self.game.transaction()
        account(tx, player_id).increment("wallet", "gold", -SHOP_PRICES[item] * count).increment("items", item, count)
        tx.commit(key=f"order:{order_id}", sources=["items"], sinks=["gold"])

    def redeem(self, player_id: str, receipt_id: str) -> None:
        """Grants a pack of gold for a store receipt that no account has redeemed."""
        tx = self.game.transaction()
        # The receipt has its own row, which outlives the account and therefore does not name it.
        tx.player(f"receipt:{receipt_id}").require_absent().put("receipt", "product", "gold_pack")
        account(tx, player_id).increment("wallet", "gold", GOLD_PACK).event("purchase", {"product": "gold_pack"})
        tx.commit(sources=["gold"])

    def trade(self, trade_id: str, seller: str, buyer: str, item: str, gold: int) -> None:
        """Exchanges an item for gold. A repeated `trade_id` has no further effect."""
        tx = self.game.transaction()
        account(tx, seller)
        account(tx, buyer)
        hand_over(tx, seller, buyer, item, 1)
        pay(tx, buyer, seller, gold)
        tx.commit(key=f"trade:{trade_id}")

    def list_lot(self, auction_id: str, seller: str, item: str, price: int) -> None:
        """Offers an item, which the auction's row holds until it is sold."""
        check_positive("price", price)
        auction = f"auction:{auction_id}"
        tx = self.game.transaction()
        lot = tx.player(auction).require_absent()
        lot.put("lot", "seller", seller).put("lot", "item", item).put("lot", "price", price)
        hand_over(tx, seller, auction, item, 1)
        tx.commit(key=auction)

    def search_lots(
        self, item: str, price_max: int, limit: int = 20, cursor: str | None = None
    ) -> tuple[list[tuple[str, int]], str | None]:
        """Returns auction ids and prices, cheapest first, and the cursor of the next page."""
        page = self.game.index("lots").query(item, lte=price_max, limit=limit, cursor=cursor)
        return [(lot.player_id.removeprefix("auction:"), lot.get("lot", "price")) for lot in page], page.cursor

    def buy_lot(self, auction_id: str, buyer: str) -> None:
        auction = f"auction:{auction_id}"

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            lot = rows[auction]
            release(tx, lot, buyer)
            pay(tx, buyer, self.payee(tx, lot.get("lot", "seller")), lot.get("lot", "price"))

        self.update(auction, decide)

    # Mail

    def send_mail(self, mail_id: str, sender: str, recipient: str, item: str, ttl_ms: int = 30 * DAY_MS) -> None:
        """Sends an item. Only the letter expires: the item waits in a parcel, so an expiry cannot destroy it."""
        parcel = f"parcel:{mail_id}"
        tx = self.game.transaction()
        tx.player(parcel).require_absent().put("parcel", "sender", sender)
        hand_over(tx, sender, parcel, item, 1)
        letter = {"sender": sender, "item": item}
        account(tx, recipient).put("mail", mail_id, letter, ttl_ms=ttl_ms)
        tx.commit(key=parcel)

    def claim_mail(self, mail_id: str, recipient: str) -> None:
        parcel = f"parcel:{mail_id}"

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            tx.player(recipient).require_exists("mail", mail_id).delete("mail", mail_id)
            release(tx, rows[parcel], recipient)

        self.game.update([parcel], decide)

    def return_parcel(self, mail_id: str) -> None:
        """Returns the attachment to its sender, unless it has been claimed or returned."""
        parcel = f"parcel:{mail_id}"

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            if sender := rows[parcel].get("parcel", "sender"):
                release(tx, rows[parcel], self.payee(tx, sender))

        self.update(parcel, decide)

    # Friends and guilds

    def befriend(self, first: str, second: str) -> None:
        tx = self.game.transaction()
        for player_id, friend in [(first, second), (second, first)]:
            account(tx, player_id).put("friends", friend, True)
        tx.commit()

    def unfriend(self, first: str, second: str) -> None:
        tx = self.game.transaction()
        tx.player(first).delete("friends", second)
        # Even a deletion is rejected if the friend has become an alias.
        if second_account := self.current_accounts([second]).get(second):
            tx.player(second_account).delete("friends", first)
        tx.commit()

    def friends(self, player_id: str) -> dict[str, str]:
        """Returns the current names of a player's first 1,000 friends, by id."""
        friend_ids = [cell.qualifier for cell in self.game.get(player_id, family="friends", limit=1000).cells]
        friends = self.game.get_many(friend_ids, family="profile", qualifier="name")
        return {friend.player_id: friend.get("profile", "name") for friend in friends if friend.cells}

    def found_guild(self, guild_id: str, name: str, seats: int = 50) -> None:
        """Creates a guild with up to 1,000 seats. Raises `galoo.UniqueViolation` if the name is taken."""
        tx = self.game.transaction()
        tx.player(f"guild:{guild_id}").require_absent().put("guild", "name", name).put("guild", "free_seats", seats)
        tx.commit()

    def join_guild(self, guild_id: str, player_id: str) -> None:
        tx = self.game.transaction()
        account(tx, player_id).require_absent("profile", "guild").put("profile", "guild", guild_id)
        # An absent cell counts as 0, so the floor also rejects a guild that does not exist.
        tx.player(f"guild:{guild_id}").increment("guild", "free_seats", -1, floor=0)
        tx.commit()

    def leave_guild(self, guild_id: str, player_id: str) -> None:
        tx = self.game.transaction()
        tx.player(player_id).require_equals("profile", "guild", guild_id).delete("profile", "guild")
        if self.game.get(f"guild:{guild_id}").cells:
            tx.player(f"guild:{guild_id}").require_exists().increment("guild", "free_seats", 1)
        tx.commit()

    def guild_members(self, guild_id: str) -> list[str]:
        return [member.player_id for member in self.game.index("members").query(guild_id, limit=1000)]

    # Matches, quests and energy

    def finish_match(self, match_id: str, scores: Mapping[str, int]) -> None:
        """Records a match of up to 255 players once, with their scores, quest progress and history."""
        midnight_ms = (self.now_ms() // DAY_MS + 1) * DAY_MS
        match = f"match:{match_id}"

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            if rows[match].cells:
                raise galoo.Rejected(f"{match} is already recorded", code="precondition_failed")
            tx.player(match).put("match", "size", len(scores))
            for player_id, account_id in self.current_accounts(scores).items():
                score = scores[player_id]
                player = account(tx, account_id)
                player.increment("stats", "xp", score).max("stats", "best", score).put("stats", "last_match", match_id)
                player.increment("quests", "played", expires_at_ms=midnight_ms, keep_expiry=True)
                player.event("match_played", {"match_id": match_id, "score": score})

        self.update(match, decide)

    def match_scores(self, match_id: str) -> dict[str, int]:
        events = self.game.scan(event_types=["match_played"], where=[("match_id", "eq", match_id)])
        return {event.player_id: event.properties["score"] for event in events}

    def recent_matches(self, player_id: str, count: int = 10) -> list[str]:
        events = self.game.scan(player_id, event_types=["match_played"], newest_first=True, page_size=count)
        return [event.properties["match_id"] for event in itertools.islice(events, count)]

    def claim_quest(self, player_id: str) -> None:
        """Pays for today's matches, once a day."""

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            quests = {cell.qualifier: cell for cell in rows[player_id].cells}
            played = quests.get("played")
            if played is None or played.value < QUEST_MATCHES or "claimed" in quests:
                raise galoo.Rejected("the quest is unfinished or already claimed", code="precondition_failed")
            # Both cells expire together, whatever this server's clock says.
            player = tx.player(player_id).put("quests", "claimed", True, expires_at_ms=played.expires_ms)
            player.increment("wallet", "gold", QUEST_GOLD)

        self.game.update([player_id], decide, family="quests", sources=["gold"])

    def energy(self, player_id: str) -> int:
        full_at_ms: int = self.game.get(player_id, family="energy").get("energy", "full_at_ms", 0)
        missing_ms = max(full_at_ms - self.now_ms(), 0)
        return (ENERGY_MAX * ENERGY_POINT_MS - missing_ms) // ENERGY_POINT_MS

    def spend_energy(self, player_id: str, points: int) -> None:
        """Postpones the time at which the energy is full, unless that takes longer than a complete refill."""
        check_positive("points", points)
        now_ms = self.now_ms()
        tx = self.game.transaction()
        player = account(tx, player_id).max("energy", "full_at_ms", now_ms)
        latest_ms = now_ms + ENERGY_MAX * ENERGY_POINT_MS
        player.increment("energy", "full_at_ms", points * ENERGY_POINT_MS, ceiling=latest_ms)
        tx.commit()

    # Leaderboards

    def national_top(self, country: str, limit: int = 100) -> galoo.Ranking:
        """Returns the best scores of a country. Each entry's metadata is the id of its match."""
        return self.game.leaderboard("national", partition=country).top(limit)

    def pay_weekly_prizes(self, start_ms: int) -> None:
        """Pays the winners of a finished week, unless they have been paid."""
        week = f"week:{start_ms}"
        if self.game.get(week).cells:
            return
        ranking = self.game.leaderboard("weekly", at_ms=start_ms).top(len(WEEKLY_PRIZES))
        if not ranking.finalized:
            return

        def decide(rows: Rows, tx: galoo.Writes) -> None:
            if not rows[week].cells:
                tx.player(week).put("week", "prizes_paid", len(ranking))
                for winner, gold in zip(ranking, WEEKLY_PRIZES, strict=False):
                    tx.player(self.payee(tx, winner.player_id)).increment("wallet", "gold", gold)

        self.update(week, decide, sources=["gold"])

    # Bulk changes. A job's name runs once, so these are safe to repeat.

    def compensate(self, match_id: str, gold: int, rows_per_second: int | None = None) -> galoo.Job:
        """Pays every player of a match that went wrong."""
        statement = """UPDATE players SET "wallet:gold" = "wallet:gold" + $1
            WHERE player_id IN (SELECT player_id FROM events WHERE event_type = 'match_played' AND match_id = $2)"""
        return self.game.start_job(
            f"compensate-{match_id}", statement, [gold, match_id], sources=["gold"], rows_per_second=rows_per_second
        )

    def migrate_saves(self, rows_per_second: int | None = None) -> galoo.Job:
        """Gives the saves of format 1 the mana of format 2."""
        statement = """UPDATE players SET "saves:main" = "saves:main"::jsonb || '{"format": 2, "mana": 10}'
            WHERE "saves:main"::jsonb ->> 'format' = '1'"""
        return self.game.start_job("saves-format-2", statement, rows_per_second=rows_per_second)

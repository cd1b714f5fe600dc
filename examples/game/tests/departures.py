"""Cases in which an account is erased, or a guest is merged into an account, while other rows still name it.

The cases share a game without running workers, and each registers its own players.
"""

import itertools
from collections.abc import Callable
from unittest import mock

from backend import GOLD_PACK, STARTING_GOLD, WEEKLY_PRIZES, Backend
from oracle import refuse

import galoo
from galoo_nodes import Cluster, expect_equal, wait_until

PLAYER_NUMBERS = itertools.count()


class Realm:
    """The backend, and the operations that a studio adds around it."""

    def __init__(self, cluster: Cluster, name: str, backend: Backend) -> None:
        self.cluster = cluster
        self.name = name
        self.backend = backend
        self.game = backend.game

    def register(self, count: int) -> list[str]:
        players = [f"q{next(PLAYER_NUMBERS)}" for _ in range(count)]
        for player in players:
            self.backend.register(player, f"Name {player}", "de")
        return players

    def erase(self, player: str) -> None:
        self.cluster.cli("forget", "--game", self.name, player)

    def merge(self, guest: str, player: str) -> None:
        """Discards the guest's state, which an alias cannot have, and makes the guest an alias."""
        tx = self.game.transaction()
        tx.player(guest).delete_row()
        tx.commit(sink=True)
        self.game.alias(guest, player)

    def gold(self, player: str) -> int:
        return self.game.get(player).get("wallet", "gold", 0)

    def expect_absent(self, row_id: str) -> None:
        expect_equal(self.game.get(row_id).state, {}, f"the row of {row_id}")

    def offer_sword(self, seller: str) -> None:
        """Lists a sword for 10 gold, with the seller's id as that of the auction."""
        self.backend.buy(f"lot-{seller}", seller, "sword", 1)
        self.backend.list_lot(seller, seller, "sword", 10)

    def mail_sword(self, sender: str, recipient: str, **options: int) -> None:
        """Sends a sword, with the sender's id as that of the mail."""
        self.backend.buy(f"mail-{sender}", sender, "sword", 1)
        self.backend.send_mail(sender, sender, recipient, "sword", **options)

    def play(self, ranked: list[str]) -> galoo.Leaderboard:
        """Plays a match that outscores all others, and returns the leaderboard of its week."""
        self.backend.finish_match(ranked[0], {player: 10**6 - rank for rank, player in enumerate(ranked)})
        [cell] = self.game.get(f"match:{ranked[0]}").cells
        # The upper bits of a version are the commit time.
        return self.game.leaderboard("weekly", at_ms=cell.version >> 16)


def a_receipt_outlives_its_account(realm: Realm) -> None:
    buyer, other = realm.register(2)
    realm.backend.redeem(buyer, "kept")
    realm.erase(buyer)
    refuse(realm.backend.redeem, other, "kept")
    realm.backend.register(buyer, "A new start", "de")
    refuse(realm.backend.redeem, buyer, "kept")


def a_merged_winner_is_paid_with_the_others(realm: Realm) -> None:
    guest, second, third, player = realm.register(4)
    week = realm.play([guest, second, third])
    wait_until(lambda: week.top().finalized, "the end of the week")
    realm.merge(guest, player)
    realm.backend.pay_weekly_prizes(week.top().period_start_ms)
    prizes = tuple(realm.gold(winner) - STARTING_GOLD for winner in (player, second, third))
    expect_equal(prizes, WEEKLY_PRIZES, "the prizes")


def an_account_inherits_from_its_guest(realm: Realm) -> None:
    guest, player, other = realm.register(3)
    realm.offer_sword(guest)
    realm.mail_sword(guest, other)
    realm.merge(guest, player)

    realm.backend.buy_lot(guest, other)
    realm.backend.return_parcel(guest)
    realm.backend.finish_match(guest, {guest: 2, other: 1})
    expect_equal(realm.gold(player), STARTING_GOLD + 10, "the gold after the guest's sale")
    expect_equal(realm.backend.inventory(player), {"sword": 1}, "the guest's returned mail")
    expect_equal(realm.backend.match_scores(guest), {player: 2, other: 1}, "the guest's match")


def a_departed_friend_can_be_removed(realm: Realm) -> None:
    guest, erased, player, friend = realm.register(4)
    for departed in (guest, erased):
        realm.backend.befriend(friend, departed)
    realm.merge(guest, player)
    realm.erase(erased)
    for departed in (guest, erased):
        realm.backend.unfriend(friend, departed)
    expect_equal(realm.game.get(friend, family="friends").state, {}, "the friends")


def a_sale_leaves_its_seller_erased(realm: Realm) -> None:
    seller, buyer = realm.register(2)
    realm.offer_sword(seller)
    realm.erase(seller)
    unclaimed_gold = realm.gold("house:unclaimed")
    realm.backend.buy_lot(seller, buyer)
    realm.expect_absent(seller)
    expect_equal(realm.backend.inventory(buyer), {"sword": 1}, "the buyer's items")
    expect_equal(realm.gold("house:unclaimed"), unclaimed_gold + 10, "the unclaimed gold")


def a_parcel_leaves_its_sender_erased(realm: Realm) -> None:
    sender, recipient = realm.register(2)
    realm.mail_sword(sender, recipient)
    realm.erase(sender)
    realm.backend.return_parcel(sender)
    realm.expect_absent(sender)
    realm.expect_absent(f"parcel:{sender}")


def a_match_leaves_its_player_erased(realm: Realm) -> None:
    erased, other = realm.register(2)
    realm.erase(erased)
    realm.backend.finish_match(erased, {erased: 2, other: 1})
    realm.expect_absent(erased)
    expect_equal(realm.backend.match_scores(erased), {other: 1}, "the scores")


def a_late_request_leaves_its_player_erased(realm: Realm) -> None:
    backend = realm.backend
    erased, other = realm.register(2)
    backend.found_guild(other, f"Guild {other}")
    realm.offer_sword(erased)
    realm.erase(erased)
    refuse(backend.redeem, erased, "late")
    refuse(backend.store_save, erased, {"format": 2}, 0)
    refuse(backend.spend_energy, erased, 1)
    refuse(backend.join_guild, other, erased)
    refuse(backend.buy_lot, erased, erased)
    # A trade with oneself has no net effect, so no floor rejects it.
    refuse(backend.trade, "late", erased, erased, "sword", 1)
    realm.expect_absent(erased)

    # The rejection has not used up the receipt.
    backend.redeem(other, "late")
    expect_equal(realm.gold(other), STARTING_GOLD + GOLD_PACK, "the gold of the receipt")


def a_member_leaves_its_guild_erased(realm: Realm) -> None:
    [member] = realm.register(1)
    realm.backend.found_guild(member, f"Guild {member}")
    realm.backend.join_guild(member, member)
    realm.erase(f"guild:{member}")
    realm.backend.leave_guild(member, member)
    realm.expect_absent(f"guild:{member}")
    expect_equal(realm.backend.guild_members(member), [], "the members")


def a_departure_just_before_the_commit_is_noticed(realm: Realm) -> None:
    erased, guest, player, buyer = realm.register(4)
    update = realm.game.update

    def buy_during(seller: str, departure: Callable[[], None]) -> None:
        departures = [departure]

        def interrupted_update(ids: list[str], decide: Callable[..., None], **options: object) -> None:
            def decide_and_depart(*arguments: object) -> None:
                decide(*arguments)
                if departures:
                    departures.pop()()

            update(ids, decide_and_depart, **options)

        realm.offer_sword(seller)
        with mock.patch.object(realm.game, "update", interrupted_update):
            realm.backend.buy_lot(seller, buyer)
        realm.expect_absent(seller)

    buy_during(erased, lambda: realm.erase(erased))
    buy_during(guest, lambda: realm.merge(guest, player))
    expect_equal(realm.gold(player), STARTING_GOLD + 10, "the gold after the guest's sale")
    expect_equal(realm.backend.inventory(buyer), {"sword": 2}, "the buyer's items")


CASES = [
    a_receipt_outlives_its_account,
    a_merged_winner_is_paid_with_the_others,
    an_account_inherits_from_its_guest,
    a_departed_friend_can_be_removed,
    a_sale_leaves_its_seller_erased,
    a_parcel_leaves_its_sender_erased,
    a_match_leaves_its_player_erased,
    a_late_request_leaves_its_player_erased,
    a_member_leaves_its_guild_erased,
    a_departure_just_before_the_commit_is_noticed,
]

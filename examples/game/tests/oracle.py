"""Plays the game through `Backend`, and predicts each result and the final state in plain dictionaries.

Prizes, compensation and returned mail arrive in the background, and only add to a player's gold and items. The oracle
credits them in `settle`, so until then its balances are lower bounds. A player therefore either spends what the oracle
knows of, and must succeed, or an impossible amount, and must fail.
"""

import random
import time
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

import backend as rules
from backend import DAY_MS, Backend

import galoo
from galoo_nodes import expect, expect_equal, wait_until

COUNTRIES = ["br", "de", "jp"]
# This player takes part in every round, and its client follows its state.
REGULAR = "p000"
# Three players apply in each round, so that some are always rejected.
GUILD_SEATS = 2
SHORT_MAIL_MS = 300
PRICE_MAX = 20
IMPOSSIBLE = 10**9


def succeeds(operation, *arguments):
    try:
        operation(*arguments)
    except galoo.Rejected:
        return False
    return True


def refuse(operation, *arguments):
    expect(not succeeds(operation, *arguments), f"{operation.__name__}{arguments} was not rejected")


def race(operation, players, winners=1):
    """Calls the operation for all players at once, and returns those for whom it succeeded."""
    with ThreadPoolExecutor(len(players)) as pool:
        outcomes = list(pool.map(lambda player: succeeds(operation, player), players))
    expect_equal(sum(outcomes), winners, f"the number of winners among {players}")
    return [player for player, has_won in zip(players, outcomes, strict=True) if has_won]


class Oracle:
    def __init__(self, game, player_count, match_size, week_ms):
        self.game = game
        self.players = [f"p{number:03}" for number in range(player_count)]
        self.match_size = match_size
        self.rng = random.Random(77)
        self.round = 0
        # The backend's clock is two days ahead, so that no quest expires during a run.
        self.now_ms = (rules.system_time_ms() // DAY_MS + 2) * DAY_MS
        self.backend = Backend(game, lambda: self.now_ms, week_ms)

        self.names = {player: f"Name {player}" for player in self.players}
        self.countries = {player: self.rng.choice(COUNTRIES) for player in self.players}
        self.gold = Counter(dict.fromkeys(self.players, rules.STARTING_GOLD))
        self.items = defaultdict(Counter)
        self.levels = Counter()
        self.lots = {}
        self.mail_ids = []
        self.unclaimed = []
        self.friends = defaultdict(set)
        self.members = set()
        # By id: the commit time and the scores.
        self.matches = {}
        self.quest_expiries = {}
        self.quests_claimed = set()
        self.energy_ms = rules.ENERGY_MAX * rules.ENERGY_POINT_MS
        self.energy_time_ms = self.now_ms

    def start(self):
        backend = self.backend

        def register(player):
            backend.register(player, self.names[player], self.countries[player])
            backend.store_save(player, {"format": 1, "level": 0}, 0)

        backend.declare()
        with ThreadPoolExecutor(4) as pool:
            list(pool.map(register, self.players))
        refuse(backend.register, "impostor", self.names[REGULAR].upper(), "de")
        refuse(backend.register, REGULAR, "A second account", "de")
        backend.found_guild("wolves", "Wolves", GUILD_SEATS)
        refuse(backend.found_guild, "copycats", "WOLVES")
        refuse(backend.join_guild, "copycats", REGULAR)

    def play_round(self):
        """Uses every feature once."""
        self.now_ms += self.rng.randrange(3 * rules.ENERGY_POINT_MS)
        self.play_match()
        self.contest_name()
        self.save_game()
        owner, item = self.shop()
        self.trade(owner, item)
        self.auction(owner, item)
        self.send_mail(owner, item)
        self.socialize()
        self.claim_quests()
        self.spend_energy()
        self.round += 1

    def solvent_players(self, count):
        return self.rng.sample([player for player in self.players if self.gold[player] >= PRICE_MAX], count)

    def history(self, player):
        return [match_id for match_id, (_, scores) in self.matches.items() if player in scores]

    def play_match(self):
        match_id = f"m{len(self.matches)}"
        players = [REGULAR, *self.rng.sample(self.players[1:], self.match_size - 1)]
        scores = {player: self.rng.randint(1, 1000) for player in players}
        self.backend.finish_match(match_id, scores)
        refuse(self.backend.finish_match, match_id, {REGULAR: 1})

        # The upper bits of a version are the commit time, which decides the week and breaks ties.
        [cell] = self.game.get(f"match:{match_id}").cells
        self.matches[match_id] = (cell.version >> 16, scores)
        for player in players:
            self.quest_expiries.setdefault(player, self.now_ms - self.now_ms % DAY_MS + DAY_MS)
        past = self.rng.choice(list(self.matches))
        expect_equal(self.backend.match_scores(past), self.matches[past][1], f"the scores of {past}")

    def contest_name(self):
        name = f"Champion {self.round}"
        players = self.rng.sample(self.players, 3)
        spellings = dict(zip(players, [name, name.upper(), name.lower()], strict=True))
        [winner] = race(lambda player: self.backend.rename(player, spellings[player]), players)
        expect_equal(self.backend.find_player(name), winner, f"the owner of {name}")
        expect_equal(self.backend.find_player(self.names[winner]), None, "the owner of a former name")
        self.names[winner] = spellings[winner]

    def save_game(self):
        player = self.rng.choice(self.players)
        save, version = self.backend.load_save(player)
        expect_equal(save["level"], self.levels[player], f"the save of {player}")
        if succeeds(self.backend.store_save, player, save | {"level": save["level"] + 1}, version):
            self.levels[player] += 1
        else:
            formats = save["format"], self.backend.load_save(player)[0]["format"]
            expect_equal(formats, (1, 2), "a conflict, which only the migration can cause")
        refuse(self.backend.store_save, player, save, version)

    def shop(self):
        """Three accounts present one receipt. Returns the winner, and the item of which it has bought six."""
        receipt = f"receipt-{self.round}"
        [owner] = race(lambda player: self.backend.redeem(player, receipt), self.rng.sample(self.players, 3))
        refuse(self.backend.redeem, owner, receipt)

        item = self.rng.choice(list(rules.SHOP_PRICES))
        for _ in range(2):
            self.backend.buy(f"o{self.round}", owner, item, 6)
        refuse(self.backend.buy, f"overdraft{self.round}", owner, item, IMPOSSIBLE)
        self.gold[owner] += rules.GOLD_PACK - 6 * rules.SHOP_PRICES[item]
        self.items[owner][item] += 6
        return owner, item

    def record_sale(self, seller, buyer, item, price):
        self.gold[seller] += price
        self.gold[buyer] -= price
        self.items[buyer][item] += 1

    def trade(self, seller, item):
        buyer = next(player for player in self.solvent_players(2) if player != seller)
        price = self.rng.randint(1, PRICE_MAX)
        refuse(self.backend.trade, f"overdraft{self.round}", seller, buyer, item, IMPOSSIBLE)
        for _ in range(2):
            self.backend.trade(f"t{self.round}", seller, buyer, item, price)
        self.items[seller][item] -= 1
        self.record_sale(seller, buyer, item, price)

    def check_lots(self, item, price_max):
        """Pages through a search, and returns the auction ids."""
        found, cursor = self.backend.search_lots(item, price_max, 3)
        while cursor:
            page, cursor = self.backend.search_lots(item, price_max, 3, cursor)
            found += page
        expected = [(lot, price) for lot, (_, sold, price) in self.lots.items() if sold == item and price <= price_max]
        expect_equal(sorted(found), sorted(expected), f"the lots of {item}")
        expect_equal([price for _, price in found], sorted(price for _, price in expected), "the order of the lots")
        return [lot for lot, _ in found]

    def auction(self, seller, item):
        prices = [self.rng.randint(1, PRICE_MAX), self.rng.randint(1, 2 * PRICE_MAX)]
        for number, price in enumerate(prices):
            self.backend.list_lot(f"a{self.round}-{number}", seller, item, price)
            self.lots[f"a{self.round}-{number}"] = (seller, item, price)
            self.items[seller][item] -= 1

        cheapest = self.check_lots(item, PRICE_MAX)[0]
        [buyer] = race(lambda player: self.backend.buy_lot(cheapest, player), self.solvent_players(3))
        seller, item, price = self.lots.pop(cheapest)
        self.record_sale(seller, buyer, item, price)

    def send_mail(self, sender, item):
        """Sends a letter that is claimed, one that expires, and one whose claim races with its expiry."""
        claimed, ignored, contested = (f"l{self.round}-{number}" for number in range(3))
        self.mail_ids += [claimed, ignored, contested]
        self.items[sender][item] -= 3

        self.backend.send_mail(claimed, sender, REGULAR, item)
        refuse(self.backend.claim_mail, claimed, self.players[1])
        self.backend.claim_mail(claimed, REGULAR)
        refuse(self.backend.claim_mail, claimed, REGULAR)
        self.items[REGULAR][item] += 1

        self.backend.send_mail(ignored, sender, REGULAR, item, SHORT_MAIL_MS)
        self.unclaimed.append((sender, item))

        self.backend.send_mail(contested, sender, REGULAR, item, SHORT_MAIL_MS)
        time.sleep(self.rng.uniform(0.5, 1) * SHORT_MAIL_MS / 1000)
        if succeeds(self.backend.claim_mail, contested, REGULAR):
            self.items[REGULAR][item] += 1
        else:
            self.unclaimed.append((sender, item))

    def socialize(self):
        # So few players that friendships also end.
        first, second = self.rng.sample(self.players[:3], 2)
        change = self.backend.unfriend if second in self.friends[first] else self.backend.befriend
        change(first, second)
        self.friends[first] ^= {second}
        self.friends[second] ^= {first}
        for player in (first, second):
            expected = {friend: self.names[friend] for friend in self.friends[player]}
            expect_equal(self.backend.friends(player), expected, f"the friends of {player}")

        applicants = self.rng.sample([player for player in self.players if player not in self.members], 3)
        admitted = GUILD_SEATS - len(self.members)
        self.members.update(race(lambda player: self.backend.join_guild("wolves", player), applicants, admitted))
        leaver = self.rng.choice(sorted(self.members))
        self.backend.leave_guild("wolves", leaver)
        refuse(self.backend.leave_guild, "wolves", leaver)
        self.members.remove(leaver)
        expect_equal(sorted(self.backend.guild_members("wolves")), sorted(self.members), "the guild's members")

    def claim_quests(self):
        for player in (REGULAR, self.rng.choice(self.players)):
            is_due = len(self.history(player)) >= rules.QUEST_MATCHES and player not in self.quests_claimed
            race(self.backend.claim_quest, [player, player], int(is_due))
            if is_due:
                self.quests_claimed.add(player)
                self.gold[player] += rules.QUEST_GOLD

    def spend_energy(self):
        """Counts the energy up as a tank that fills, whereas the backend stores the time at which it is full."""
        refilled_ms = self.now_ms - self.energy_time_ms
        self.energy_ms = min(self.energy_ms + refilled_ms, rules.ENERGY_MAX * rules.ENERGY_POINT_MS)
        self.energy_time_ms = self.now_ms
        available = self.energy_ms // rules.ENERGY_POINT_MS
        expect_equal(self.backend.energy(REGULAR), available, "the energy")
        refuse(self.backend.spend_energy, REGULAR, available + 1)
        if available:
            points = self.rng.choice([1, available])
            self.backend.spend_energy(REGULAR, points)
            self.energy_ms -= points * rules.ENERGY_POINT_MS

    def weekly_winners(self):
        """Returns the ranked players of each week that had a match, by the week's start."""
        totals = defaultdict(Counter)
        achieved_ms = {}
        for time_ms, scores in self.matches.values():
            start_ms = time_ms - (time_ms - rules.FIRST_MONDAY_MS) % self.backend.week_ms
            totals[start_ms].update(scores)
            achieved_ms |= {(start_ms, player): time_ms for player in scores}
        return {
            start_ms: [player for *_, player in sorted((-xp, achieved_ms[start_ms, p], p) for p, xp in week.items())]
            for start_ms, week in totals.items()
        }

    def settle(self, compensations, check_workers):
        """Waits for the workers, and credits everything that arrives in the background."""
        winners = self.weekly_winners()

        def have_finished():
            check_workers()
            weeks = self.game.get_many(f"week:{start_ms}" for start_ms in winners)
            return all(week.cells for week in weeks) and not self.game.sql("SELECT player_id FROM parcels").rows

        wait_until(have_finished, "the prizes and the expired mail", poll_seconds=0.2)

        # A worker can handle the same parcel or week again.
        for mail_id in self.mail_ids:
            self.backend.return_parcel(mail_id)
        for start_ms, ranked in winners.items():
            self.backend.pay_weekly_prizes(start_ms)
            self.gold.update(dict(zip(ranked, rules.WEEKLY_PRIZES, strict=False)))
        for sender, item in self.unclaimed:
            self.items[sender][item] += 1
        for match_id, gold in compensations.items():
            self.gold.update(dict.fromkeys(self.matches[match_id][1], gold))

    def pushed_cells(self):
        items = {f"items:{item}": count for item, count in self.items[REGULAR].items()}
        return {"wallet:gold": self.gold[REGULAR]} | items

    def check_player(self, row):
        player = row.player_id
        history = self.history(player)
        scores = [self.matches[match_id][1][player] for match_id in history]
        profile = {"name": self.names[player], "country": self.countries[player]}
        quests = {"played": len(history)} if history else {}
        expected = {
            "profile": profile | ({"guild": "wolves"} if player in self.members else {}),
            "saves": {"main": {"format": 2, "mana": 10, "level": self.levels[player]}},
            "wallet": {"gold": self.gold[player]},
            "items": dict(self.items[player]),
            "mail": {},
            "friends": dict.fromkeys(self.friends[player], True),
            "stats": {"xp": sum(scores), "best": max(scores), "last_match": history[-1]} if history else {},
            "quests": quests | ({"claimed": True} if player in self.quests_claimed else {}),
        }
        for family, cells in expected.items():
            expect_equal(row.state.get(family, {}), cells, f"the family {family} of {player}")
        for cell in row.cells:
            expiry_ms = self.quest_expiries[player] if cell.family == "quests" else None
            expect_equal(cell.expires_ms, expiry_ms, f"the expiry of {cell.family}:{cell.qualifier} of {player}")

    def check_national_boards(self):
        records = {}
        for match_id, (time_ms, scores) in self.matches.items():
            for player, score in scores.items():
                if player not in records or score > -records[player][0]:
                    records[player] = (-score, time_ms, player, match_id)
        for country in COUNTRIES:
            ranked = sorted(record for player, record in records.items() if self.countries[player] == country)
            expected = [(player, -negated, match_id) for negated, _, player, match_id in ranked]
            found = [(entry.player_id, entry.score, entry.metadata) for entry in self.backend.national_top(country)]
            expect_equal(found, expected, f"the leaderboard of {country}")

    def check(self):
        """Compares the settled game with the oracle."""
        for row in self.game.get_many(self.players):
            self.check_player(row)
            expect_equal(self.backend.find_player(self.names[row.player_id]), row.player_id, "a lookup by name")
        redeemed = self.game.sql("SELECT player_id FROM receipts")
        receipts = sorted(row_id.removeprefix("receipt:") for (row_id,) in redeemed)
        expect_equal(receipts, sorted(f"receipt-{number}" for number in range(self.round)), "the redeemed receipts")

        expect_equal(self.backend.inventory(REGULAR), dict(+self.items[REGULAR]), "the inventory")
        expect_equal(self.backend.recent_matches(REGULAR, 5), self.history(REGULAR)[::-1][:5], "the recent matches")
        for item in rules.SHOP_PRICES:
            self.check_lots(item, IMPOSSIBLE)
        self.check_national_boards()

        # No auction, guild or other entity counts as a player.
        listed = self.game.sql("SELECT player_id FROM players ORDER BY 1")
        expect_equal([player for (player,) in listed], self.players, "the table of players")

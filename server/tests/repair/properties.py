"""Unusual values of properties, and updates that must keep them. Usage: properties.py GALOO [CASE...]"""

import json

from games import run_cases

from galoo_nodes import expect, expect_equal


def load_values(game, name, *values):
    """Imports an event of the player `pN` at minute N for each value, which is JSON text."""
    line = '{{"player_id": "p{0}", "time": "2024-09-14T12:0{0}:00Z", "event_type": "raid", "{1}": {2}}}\n'
    game.load_text("".join(line.format(number, name, value) for number, value in enumerate(values)))


def floats_with_every_digit_are_numbers(game):
    # A float that C prints with %.17g has more digits than its shortest form.
    load_values(game, "fee", "0.10000000000000001", "30", "7.2999999999999998", "200.25")
    for _ in ("inferred", "declared"):
        game.check(
            ("SELECT fee FROM events ORDER BY fee", [(0.1,), (7.3,), (30,), (200.25,)]),
            ("SELECT count(*), max(fee) FROM events WHERE fee < 100", [(3, 30)]),
        )
        game.declare("fee", "float")
    game.define("CREATE GAME METRICS WITH (purchase = 'raid', price = 'fee')")
    game.check(("SELECT purchases, round(revenue * 100) FROM daily_revenue", [(4, 23765)]))
    expect_equal(game.warnings, [], "the warnings")


def non_finite_floats_keep_their_events(game):
    load_values(game, "accuracy", "-Infinity", "0.25", "NaN", "Infinity")
    game.check(("SELECT accuracy FROM events ORDER BY event_time", [(None,), (0.25,), (None,), (None,)]))


def unsigned_ids_keep_every_digit(game):
    ids = [2**63 + 1, 52, 2**64 - 1, 2**63]
    load_values(game, "server", *ids)
    game.check(
        ("SELECT server FROM events ORDER BY server", [(number,) for number in sorted(ids)]),
        (f"SELECT player_id FROM events WHERE server IN (52, {2**63}) ORDER BY 1", [("p1",), ("p3",)]),
    )


def a_sum_in_a_rollup_does_not_wrap_around(game):
    load_values(game, "debt", *[-(2**62)] * 3)
    game.define("CREATE ROLLUP debts AS SELECT time_bucket('1 hour', event_time), sum(debt) FROM events GROUP BY 1")
    result = game.run("SELECT * FROM debts")
    expect(result == "22003" or result[0][1] == -3 * 2**62, f"neither the sum nor an overflow: {result}")


def a_quoted_number_ranks_by_its_value(game):
    load_values(game, "loot", "64", '"8"', "1500", '"230"')
    game.define("CREATE GAME METRICS WITH (score = 'loot')")
    game.check(
        ("SELECT loot FROM events WHERE loot < 1000 ORDER BY loot", [(8,), (64,), (230,)]),
        ("SELECT min(loot), max(loot), sum(loot) FROM events", [(8, 1500, 1802)]),
        ("SELECT player_id, score FROM leaderboard ORDER BY rank", [("p2", 1500), ("p3", 230), ("p0", 64), ("p1", 8)]),
    )


def versions_that_read_as_one_number_stay_distinct(game):
    # One number makes the column a float, in which 4.2 and 4.20 would be equal.
    load_values(game, "patch", '"4.2"', "5", '"4.20"')
    game.check(
        ("SELECT count(*) FROM events WHERE patch = '4.20'", [(1,)]),
        ("SELECT count(DISTINCT patch) FROM events", [(3,)]),
    )
    game.declare("patch", "string")
    game.check(("SELECT patch FROM events ORDER BY 1", [("4.2",), ("4.20",), ("5",)]))


def copy(game, text):
    with game.connection.cursor().copy("COPY events FROM STDIN (FORMAT csv, HEADER)") as rows:
        rows.write(text)


def copy_keeps_versions_as_text(game):
    rows = ["player_id,event_type,event_time,os_version,weight", "noor,boot,2024-09-14,17.20,17.20"]
    copy(game, "\n".join([*rows, "otto,boot,2024-09-15,17.2,17.2\n"]))
    expected = [{"os_version": "17.20", "weight": 17.2}, {"os_version": "17.2", "weight": 17.2}]
    expect_equal(game.properties(), expected, "the properties")


def copy_refuses_only_a_column_that_holds_the_time_of_the_event(game):
    try:
        copy(game, "event_type,player_id,timestamp_ms\nlap,noor,1726315200000\n")
    except game.connection.Error as error:
        expect("event_time" in str(error), f"the error {error}")
    copy(game, "event_type,player_id,time\nlap,otto,71.25\n")
    expect_equal(game.properties(), [{"time": 71.25}], "the properties")


def an_integer_of_an_event_type_may_have_a_zero_fraction(game):
    game.define("CREATE EVENT TYPE raid (wave bigint MAX 50) WITH (on_violation = quarantine)")
    load_values(game, "wave", "12.0", "12.25", "-4.00", "51.0")
    game.add(("p4", "2024-09-15", "raid", '{"wave": 50.0}'), ("p5", "2024-09-15", "raid", '{"wave": 0.5}'))
    game.check(("SELECT player_id, wave FROM events ORDER BY 1", [("p0", 12), ("p2", -4), ("p4", 50)]))


def an_updated_object_stays_an_object(game):
    load_values(game, "gear", '{"helm": "tin", "runes": [1]}')
    game.check(("UPDATE events SET gear = jsonb_set(gear::jsonb, '{runes,0}', '9') WHERE true", "UPDATE 1"))
    expect_equal(game.properties(), [{"gear": {"helm": "tin", "runes": [9]}}], "after a JSON function")
    game.check(("UPDATE events SET gear = replace(gear, 'tin', 'gold') WHERE true", "UPDATE 1"))
    expect_equal(game.properties(), [{"gear": {"helm": "gold", "runes": [9]}}], "after a text function")


def an_update_keeps_values_that_do_not_fit_the_column(game):
    load_values(game, "lives", "3", '"many"', "0.5")
    game.declare("lives", "int")
    game.check_warned("UPDATE events SET lives = lives + 1 WHERE true", "UPDATE 3", "lives")
    expect_equal(game.properties(), [{"lives": 4}, {"lives": "many"}, {"lives": 0.5}], "after arithmetic")
    game.check(("UPDATE events SET lives = NULL WHERE true", "UPDATE 3"))
    expect_equal(game.properties(), [{}] * 3, "after the removal")


def update(game, assignments, *expected):
    """Updates all events, and compares their properties with the expected ones."""
    game.check((f"UPDATE events SET {assignments} WHERE true", f"UPDATE {len(expected)}"))
    # In Python, 1 equals both 1.0 and True.
    stored, expected = (json.dumps(events, sort_keys=True) for events in (game.properties(), expected))
    expect_equal(stored, expected, f"the properties after {assignments}")


def add_events(game, *properties):
    game.add(*((f"p{number}", f"2024-09-14 12:0{number}", "raid", each) for number, each in enumerate(properties)))


def a_renamed_property_keeps_its_values(game):
    values = [["axe", 2], {"helm": [1]}, "[1]", "7", 7, 2.0, True, 10**40 + 1, None]
    add_events(game, *({"gear": value} for value in values), {})
    update(game, "items = gear, gear = null", *({"items": value} for value in values), {})
    game.cluster.cli("compact", "--game", game.name)
    update(game, '"prop.seq" = (events.items), items = DEFAULT', *({"seq": value} for value in values), {})
    update(game, "properties = '{}', gear = \"prop.seq\"", *({"gear": value} for value in values), {})


def a_renamed_property_keeps_values_that_do_not_fit(game):
    values = [3, "many", 0.5, [3], 2**64, "4"]
    add_events(game, *({"lives": value} for value in values))
    game.declare("lives", "int")
    game.check(
        ("UPDATE events SET hp = lives + 1, lives = NULL WHERE true", "42804"),
        ("UPDATE events SET hp = coalesce(lives, 0), lives = NULL WHERE true", "42804"),
    )
    update(game, "hp = lives, lives = null", *({"hp": value} for value in values))


def properties_of_different_types_swap(game):
    add_events(game, {"a": 1, "b": ["x"]}, {"a": 2**53 + 1, "b": "y"}, {"a": 3})
    update(game, "a = b, b = a", {"a": ["x"], "b": 1}, {"a": "y", "b": 2**53 + 1}, {"b": 3})


def a_chosen_value_moves_unchanged(game):
    add_events(game, {"n": 0, "gear": [1], "loot": 5}, {"n": 1, "loot": {"a": 1}}, {"n": 2, "loot": 7}, {"n": 3})
    update(
        game,
        "items = coalesce(gear, loot, 'none'), gear = NULL, loot = NULL",
        *({"n": n, "items": value} for n, value in enumerate([[1], {"a": 1}, 7, "none"])),
    )
    choice = "CASE n WHEN 0 THEN '[2]' ELSE CASE WHEN n < 9 THEN nullif(items, 'none') END END"
    update(game, f"bag = {choice}, items = NULL, n = NULL", {"bag": "[2]"}, {"bag": {"a": 1}}, {"bag": 7}, {})


def a_chosen_value_need_not_fit_its_column(game):
    add_events(game, {"lives": "many"}, {"hearts": 2}, {"lives": 1, "hearts": 2})
    game.declare("lives", "int")
    update(game, "hp = coalesce(lives, hearts), lives = NULL, hearts = NULL", {"hp": "many"}, {"hp": 2}, {"hp": 1})


def a_computed_array_needs_a_type(game):
    add_events(game, {"gear": ["tin"]})
    gold = "replace(gear, 'tin', 'gold')"
    game.check(
        (f"UPDATE events SET items = {gold} WHERE true", "42804"),
        ("UPDATE events SET items = other.gear FROM events other WHERE true", "42804"),
    )
    expected = {"items": ["gold"], "label": '["gold"]'}
    update(game, f"items = {gold}::json, label = to_json({gold}), gear = NULL", expected)


def an_update_changes_no_other_text(game):
    text = '{"z": 1.50, "level": 3, "enemy": { "level": 3 }, "e": 1e2, "s": "\\u00e9"}'
    add_events(game, text)
    for value, member in [("4", '"level": 4, '), ("3", '"level": 3, '), ("NULL", "")]:
        game.check(
            (f"UPDATE events SET level = {value} WHERE true", "UPDATE 1"),
            ("SELECT properties FROM events", [(text.replace('"level": 3, ', member),)]),
        )


def a_key_that_is_only_in_an_envelope_is_replaced(game):
    add_events(game, {"event_properties": {"usd": 1}}, {"usd": 2})
    update(game, "usd = usd * 2", {"event_properties": {"usd": 1}}, {"usd": 4})
    update(game, "usd = 5", {"event_properties": {"usd": 5}, "usd": 5}, {"usd": 5})
    update(game, "usd = NULL", {"event_properties": {}}, {})


def an_update_refuses_a_name_that_differs_only_in_case(game):
    load_values(game, "bossHP", "880")
    game.check(('UPDATE events SET "bossHP" = 90 WHERE true', "UPDATE 1"))
    expect_equal((game.properties(), game.warnings), ([{"bossHP": 90}], []), "the update with quotes")
    game.check(("UPDATE events SET bossHP = 0 WHERE true", "42703"))
    expect_equal(game.properties(), [{"bossHP": 90}], "after the update without quotes")


def a_repaired_value_is_a_number(game):
    load_values(game, "damage", "85", "310", '"miss"')
    game.check(
        ("UPDATE events SET damage = 1 WHERE damage = 'miss'", "UPDATE 1"),
        ("SELECT min(damage), max(damage), sum(damage) FROM events", [(1, 310, 396)]),
    )
    expect_equal(game.properties(), [{"damage": 85}, {"damage": 310}, {"damage": 1}], "the properties")


if __name__ == "__main__":
    run_cases(
        floats_with_every_digit_are_numbers,
        non_finite_floats_keep_their_events,
        unsigned_ids_keep_every_digit,
        a_sum_in_a_rollup_does_not_wrap_around,
        a_quoted_number_ranks_by_its_value,
        versions_that_read_as_one_number_stay_distinct,
        copy_keeps_versions_as_text,
        copy_refuses_only_a_column_that_holds_the_time_of_the_event,
        an_integer_of_an_event_type_may_have_a_zero_fraction,
        an_updated_object_stays_an_object,
        an_update_keeps_values_that_do_not_fit_the_column,
        a_renamed_property_keeps_its_values,
        a_renamed_property_keeps_values_that_do_not_fit,
        properties_of_different_types_swap,
        a_chosen_value_moves_unchanged,
        a_chosen_value_need_not_fit_its_column,
        a_computed_array_needs_a_type,
        an_update_changes_no_other_text,
        a_key_that_is_only_in_an_envelope_is_replaced,
        an_update_refuses_a_name_that_differs_only_in_case,
        a_repaired_value_is_a_number,
    )

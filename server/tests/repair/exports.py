"""What queries see after an import of another product's export. Usage: exports.py GALOO [CASE...]

The tests of the import crate check how each layout maps to events. These cases check the effects on a node: merged
players, deduplication, columns, and changes of a property in its envelope.
"""

from games import run_cases

from galoo_nodes import expect, expect_equal

NOON = "2024-09-14T12:00:00Z"
NOON_S = 1_726_315_200
DAY_S = 86_400


def guests_keep_their_history_after_signing_in(game):
    steps = [
        (14, "ipad", None, "start"),
        (14, "pixel", None, "start"),
        (14, "kiosk", None, "start"),
        (15, "ipad", "noor", "register"),
        (17, "pixel", "otto", "register"),
        (17, "laptop", "noor", "subscribe"),
    ]
    game.load(
        {"amplitude_id": 7, "device_id": device, "user_id": user, "event_type": name, "event_time": f"2024-09-{day}"}
        for day, device, user, name in steps
    )
    game.check_players(noor=3, otto=2, kiosk=1)
    game.define("CREATE GAME METRICS WITH (funnel = 'start, register, subscribe')")
    game.check(
        ("SELECT players, round(day_1), round(day_3) FROM retention", [(3, 33, 67)]),
        ("SELECT players FROM funnel ORDER BY step", [(3,), (2,), (1,)]),
    )


def a_guests_events_precede_a_sign_in_of_the_same_time(game):
    steps = [(None, "splash"), (None, "terms"), ("noor", "register")]
    game.load(
        {"type": "track", "event": name, "anonymousId": "ipad", "userId": user, "timestamp": NOON}
        for user, name in steps
    )
    game.check_players(noor=3)
    funnel = "SELECT players FROM analyze_funnel(steps => ARRAY['splash', 'terms', 'register']) ORDER BY step"
    game.check((funnel, [(1,)] * 3))


def alias_events_merge_players(game):
    segment = [
        {"type": "screen", "anonymousId": "tv", "messageId": "a"},
        {"type": "screen", "anonymousId": "tv", "messageId": "b"},
        {"type": "alias", "previousId": "tv", "userId": "noor", "messageId": "c"},
    ]
    game.load({**line, "timestamp": NOON} for line in segment)

    posthog = [("otto", "$create_alias", {"alias": "browser"}), ("browser", "$pageview", {})]
    game.load(
        {"distinct_id": player, "event": name, "timestamp": NOON, "properties": properties}
        for player, name, properties in posthog
    )

    mixpanel = [
        ("quest", {"distinct_id": "watch"}),
        ("quest", {"distinct_id": "stranger"}),
        ("$identify", {"distinct_id": "pia", "$identified_id": "pia", "$anon_id": "watch"}),
    ]
    game.load({"event": name, "properties": {**ids, "time": NOON_S}} for name, ids in mixpanel)
    game.check_players(noor=3, otto=2, pia=2, stranger=1)


def a_placeholder_does_not_merge_devices(game):
    users = {"ipad": "undefined", "pixel": "undefined", "tv": "NULL", "kiosk": "NULL", "laptop": "noor"}
    report = game.load(
        {"type": "track", "event": "start", "anonymousId": device, "userId": user, "timestamp": NOON}
        for device, user in users.items()
    )
    expect_equal(report["aliases"]["created"], 1, "the aliases")
    game.check_players(ipad=1, pixel=1, tv=1, kiosk=1, noor=1)


def a_snowplow_app_is_its_installation_until_a_sign_in(game):
    """The collector's cookie, `network_userid`, differs in each request of an app."""
    lines = [("ipad", None), ("pixel", None), ("ipad", None), ("pixel", None), ("pixel", "otto")]
    game.load(
        {
            "event": "struct",
            "se_action": "jump",
            "collector_tstamp": f"2024-09-14 12:0{number}:00",
            "user_id": user,
            "network_userid": f"cookie{number}",
            "contexts_com_snowplowanalytics_snowplow_client_session_1": [{"userId": device, "sessionIndex": number}],
        }
        for number, (device, user) in enumerate(lines)
    )
    expect_equal(game.run("SELECT count(*) FROM events WHERE player_id LIKE 'cookie%'"), [(0,)], "events of cookies")
    game.check_players(ipad=2, otto=3)


def playfab_event(number, entity_type, entity, **fields):
    name = {"Namespace": "custom.arena", "Name": "round"}
    return {"Id": f"e{number}", "FullName": name, "Entity": {"Type": entity_type, "Id": entity}, **fields}


def a_playfab_upload_that_was_repeated_later_counts_once(game):
    uploads = [("first", 15, 12), ("second", 15, 13), ("first", 16, 12)]
    game.load(
        playfab_event(
            number,
            "title_player_account",
            "77AF",
            Timestamp=f"2024-09-{arrival_day}T08:00:00Z",
            OriginalEventId=original,
            OriginalTimestamp=f"2024-09-14T{hour}:00:00Z",
        )
        for number, (original, arrival_day, hour) in enumerate(uploads)
    )
    times = [("2024-09-14 12:00:00+00",), ("2024-09-14 13:00:00+00",)]
    game.check(("SELECT event_time::text FROM events ORDER BY 1", times))


def playfab_titles_and_groups_are_not_players(game):
    entities = [("group", "C1A4"), ("title_player_account", "77AF"), ("title", "9E0D"), ("title_player_account", "B2")]
    game.load(playfab_event(number, *entity, Timestamp=NOON) for number, entity in enumerate(entities))
    game.define("CREATE GAME METRICS")
    game.check(
        ("SELECT count(*) FROM events", [(4,)]),
        ("SELECT players FROM analyze_funnel(steps => ARRAY['round'])", [(2,)]),
        ("SELECT players FROM retention", [(2,)]),
    )


def events_of_the_http_api_have_columns_and_are_deduplicated(game):
    def craft(player, event_id, ore):
        common = {"event_type": "craft", "event_time_ms": NOON_S * 1000}
        return {"player_id": player, "event_id": event_id, "properties": {"ore": ore}, **common}

    # An event id belongs to its player.
    game.load([craft("noor", "1", 3), craft("otto", "1", 40), craft("noor", "2", 500)])
    game.load([craft("noor", "2", 500), craft("otto", "2", 6000), craft("otto", "2", 6000)])
    game.check(("SELECT player_id, sum(ore) FROM events GROUP BY 1 ORDER BY 1", [("noor", 503), ("otto", 6040)]))


def options_supply_the_type_and_the_zone_of_a_table(game):
    table = "account,created_at,stars\nnoor,2024-09-14 21:30,4\notto,2024-12-14 21:30,5\n"
    game.load_text(table, "--event-type", "review", "--time-zone", "America/Chicago")
    expected = [("review", "2024-09-15 02:30:00+00", 4), ("review", "2024-12-15 03:30:00+00", 5)]
    game.check(("SELECT event_type, event_time::text, stars FROM events ORDER BY 2", expected))


def nested_fields_serve_rollups_and_metrics(game):
    orders = [("noor", 0, 250), ("otto", 60, 75), ("noor", DAY_S, 1200)]
    game.load(
        ({"order": {"by": by, "at": NOON_S + after, "kind": "sale", "cents": cents}} for by, after, cents in orders),
        *("--player-field", "order.by", "--time-field", "order.at", "--type-field", "order.kind"),
    )
    game.define(
        """CREATE ROLLUP largest AS SELECT time_bucket('1 day', event_time) AS day,
            max(("order" ->> 'cents')::bigint) AS cents FROM events GROUP BY 1""",
        "CREATE GAME METRICS WITH (purchase = 'sale', price = 'order.cents')",
    )
    game.check(
        ("SELECT day::date::text, cents FROM largest ORDER BY 1", [("2024-09-14", 250), ("2024-09-15", 1200)]),
        ("SELECT payers, revenue FROM daily_revenue ORDER BY day", [(2, 325), (1, 1200)]),
    )


def an_envelope_named_properties_does_not_hide_its_keys(game):
    game.load(
        {"distinct_id": "noor", "event": "tip", "timestamp": NOON, "properties": {"coins": coins, "to": to}}
        for coins, to in [(8, "bard"), (1.5, "cook"), (20, "bard")]
    )
    game.define("CREATE GAME METRICS WITH (purchase = 'tip', price = 'coins')")
    game.check(
        ("SELECT max((properties ->> 'coins')::float8) FROM events WHERE properties ->> 'to' = 'bard'", [(20,)]),
        ("SELECT revenue FROM daily_revenue", [(29.5,)]),
    )


PHONE = "555-0142"


def load_phone_numbers(game):
    """Imports one event per kind of envelope, each with the properties `phone` and `clan`. Returns their number."""
    fields = {"phone": PHONE, "clan": "owls"}
    pairs = [{"key": key, "value": {"string_value": value}} for key, value in fields.items()]
    aws = {"event_type": "join", "event_timestamp": NOON_S, "event_data": {"user_id": "rui", **fields}}
    lines = [
        {"distinct_id": "noor", "event": "join", "timestamp": NOON, "properties": fields},
        {"type": "identify", "userId": "otto", "messageId": "a", "timestamp": NOON, "traits": fields},
        {"user_pseudo_id": "pia", "event_name": "join", "event_timestamp": NOON_S * 10**6, "user_properties": pairs},
        {"amplitude_id": 7, "user_id": "quin", "event_type": "join", "event_time": NOON, "user_properties": fields},
        {"application_id": "arena", "event": aws},
    ]
    for line in lines:
        game.load([line])
    return len(lines)


def check_no_phone_number(game, count):
    stored = game.properties()
    expect(PHONE not in str(stored), f"a phone number remains: {stored}")
    expect_equal([str(properties).count("owls") > 1 for properties in stored], [True] * count, "the other keys")


def an_ingest_rule_drops_a_property_from_envelopes(game):
    game.define("CREATE INGEST RULE private AS DROP PROPERTY phone")
    check_no_phone_number(game, load_phone_numbers(game))


def an_update_removes_a_property_from_envelopes(game):
    count = load_phone_numbers(game)
    game.check((f"UPDATE events SET phone = NULL WHERE phone = '{PHONE}'", f"UPDATE {count}"))
    check_no_phone_number(game, count)


def an_update_replaces_a_property_in_envelopes(game):
    count = load_phone_numbers(game)
    expected = sorted(str(properties).replace(PHONE, "unlisted") for properties in game.properties())
    game.check(("UPDATE events SET phone = 'unlisted' WHERE true", f"UPDATE {count}"))
    expect_equal(sorted(map(str, game.properties())), expected, "the properties")


def an_update_leaves_a_key_that_another_envelope_hides(game):
    envelopes = {"event_properties": {"usd": 1, "eur": 2}, "user_properties": {"usd": 90}}
    game.load([{"amplitude_id": 7, "user_id": "quin", "event_type": "buy", "event_time": NOON, **envelopes}])
    for assignments, expected in [("usd = 5", {"usd": 5, "eur": 2}), ("usd = eur, eur = usd", {"usd": 2, "eur": 5})]:
        game.check((f"UPDATE events SET {assignments} WHERE true", "UPDATE 1"))
        [stored] = game.properties()
        expect_equal({name: stored[name] for name in expected}, expected, "the columns")
        expect_equal([stored[name] for name in envelopes], [expected, {"usd": 90}], "the envelopes")


if __name__ == "__main__":
    run_cases(
        guests_keep_their_history_after_signing_in,
        a_guests_events_precede_a_sign_in_of_the_same_time,
        alias_events_merge_players,
        a_placeholder_does_not_merge_devices,
        a_snowplow_app_is_its_installation_until_a_sign_in,
        a_playfab_upload_that_was_repeated_later_counts_once,
        playfab_titles_and_groups_are_not_players,
        events_of_the_http_api_have_columns_and_are_deduplicated,
        options_supply_the_type_and_the_zone_of_a_table,
        nested_fields_serve_rollups_and_metrics,
        an_envelope_named_properties_does_not_hide_its_keys,
        an_ingest_rule_drops_a_property_from_envelopes,
        an_update_removes_a_property_from_envelopes,
        an_update_replaces_a_property_in_envelopes,
        an_update_leaves_a_key_that_another_envelope_hides,
    )

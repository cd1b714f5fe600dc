-- Everything that the metrics need to know about a player's day. Storage finds these columns by name
-- (`galoo_storage::rollup::summary::days`). Dimensions are groups, so that every column but the two times can be
-- subtracted.
CREATE ROLLUP player_facts AS
SELECT {day_start} AS day_start, player_id{fact_groups}, count(*) AS events, count(*){if_active} AS active_events,
    min(event_time){if_active} AS first_event, max(event_time){if_active} AS last_event{fact_amounts}
FROM events{where_counted} GROUP BY {fact_keys};

-- One row per id and local day with activity.
CREATE VIEW player_days AS
SELECT {day} AS day, player_id, CAST(sum(active_events) AS BIGINT) AS events, min(first_event) AS first_event,
    max(last_event) AS last_event
FROM player_facts WHERE active_events > 0 GROUP BY 1, 2;

-- One row per player. The row remains after the player's events are dropped.
CREATE VIEW player_lifetimes AS
SELECT player_id, min(first_event) AS first_event, max(last_event) AS last_event, count(*) AS active_days, sum(events) AS events
FROM player_days WHERE {is_player} GROUP BY player_id;

-- The sums over all players, from which the other views are computed. A row without an age describes a day. A row with
-- one describes the purchases of that day's cohort, so many days later. Amounts are in the row's currency.
CREATE VIEW metric_totals AS
WITH facts AS (
    SELECT {day} AS day, player_id, {is_player} AS is_player, active_events, {fact_columns} FROM player_facts
), seen AS (
    -- A player has one value of each dimension per day: the greatest of that day, or else the latest earlier one.
    SELECT day, player_id, is_player, is_player AND sum(active_events) > 0 AS is_active,
        is_player AND sum(sales - refunds) > 0 AS is_payer,
        max(country) AS country, max(platform) AS platform, max(campaign) AS campaign,
        (array_agg(build ORDER BY {build_key} DESC NULLS LAST, build DESC))[1] AS build
    FROM facts GROUP BY day, player_id, is_player
), days AS (
    SELECT day, player_id, is_active, is_payer,
        last_value(country) IGNORE NULLS OVER player AS country, last_value(platform) IGNORE NULLS OVER player AS platform,
        last_value(build) IGNORE NULLS OVER player AS build, last_value(campaign) IGNORE NULLS OVER player AS campaign
    FROM seen WINDOW player AS (PARTITION BY player_id ORDER BY day ROWS UNBOUNDED PRECEDING)
), active AS (
    SELECT day, player_id, country, platform, build, campaign, lead(day) OVER player AS next,
        first_value(day) OVER player AS cohort, first_value(country) OVER player AS first_country,
        first_value(platform) OVER player AS first_platform, first_value(build) OVER player AS first_build,
        first_value(campaign) OVER player AS first_campaign
    FROM days WHERE is_active WINDOW player AS (PARTITION BY player_id ORDER BY day)
), sold AS (
    SELECT facts.day AS day, facts.player_id AS player_id, days.country AS country, days.platform AS platform,
        days.build AS build, days.campaign AS campaign, currency, is_payer, sales - refunds AS purchases, refunds,
        sales - priced AS unpriced, coalesce(gross, 0) - coalesce(refunded, 0) AS revenue, coalesce(refunded, 0) AS refunded
    FROM facts JOIN days ON facts.player_id = days.player_id AND facts.day = days.day WHERE sales > 0
), parts AS (
    -- An active day counts towards the windows until the player's next one. `since` is the days since the activity.
    SELECT day + since * INTERVAL '1 day' AS day, country, platform, build, campaign, CAST(NULL AS TEXT) AS currency,
        CAST(NULL AS BIGINT) AS age, since, CAST(NULL AS BIGINT) AS returned, 0 AS payers, 0 AS purchases, 0 AS refunds,
        0 AS unpriced, 0 AS revenue, 0 AS refunded, 0 AS payer_revenue
    FROM active CROSS JOIN generate_series(0, 29) AS spans (since) WHERE next IS NULL OR day + since * INTERVAL '1 day' < next
    UNION ALL
    SELECT cohort, first_country, first_platform, first_build, first_campaign, NULL, NULL, NULL,
        CAST(day AS DATE) - CAST(cohort AS DATE), 0, 0, 0, 0, 0, 0, 0
    FROM active
    UNION ALL
    SELECT day, country, platform, build, campaign, NULL, NULL, NULL, NULL, 1, 0, 0, 0, 0, 0, 0 FROM days WHERE is_payer
    UNION ALL
    SELECT day, country, platform, build, campaign, currency, NULL, NULL, NULL, 0, purchases, refunds, unpriced, revenue,
        refunded, CASE WHEN is_payer THEN revenue ELSE 0 END
    FROM sold
    UNION ALL
    SELECT cohort, first_country, first_platform, first_build, first_campaign, currency,
        CAST(sold.day AS DATE) - CAST(cohort AS DATE), NULL, NULL, 0, purchases, refunds, unpriced, revenue, refunded, 0
    FROM sold JOIN active ON sold.player_id = active.player_id AND active.day = active.cohort
)
SELECT day, country, platform, build, campaign, currency, age,
    count(*) FILTER (WHERE since = 0) AS players, count(*) FILTER (WHERE returned = 0) AS new_players,
    count(*) FILTER (WHERE since < 7) AS players_of_7_days, count(since) AS players_of_30_days,
    count(*) FILTER (WHERE returned = 1) AS retained_1, count(*) FILTER (WHERE returned = 3) AS retained_3,
    count(*) FILTER (WHERE returned = 7) AS retained_7, count(*) FILTER (WHERE returned = 14) AS retained_14,
    count(*) FILTER (WHERE returned = 28) AS retained_28, CAST(sum(payers) AS BIGINT) AS payers,
    CAST(sum(purchases) AS BIGINT) AS purchases, CAST(sum(refunds) AS BIGINT) AS refunds,
    CAST(sum(unpriced) AS BIGINT) AS unpriced, CAST(sum(revenue) AS DOUBLE PRECISION) AS revenue,
    CAST(sum(refunded) AS DOUBLE PRECISION) AS refunded, CAST(sum(payer_revenue) AS DOUBLE PRECISION) AS payer_revenue
FROM parts GROUP BY day, country, platform, build, campaign, currency, age;

-- The period in which each exchange rate holds. The periods of a currency never overlap, so a join repeats no amount.
CREATE VIEW metric_rates AS
SELECT code, rate, valid_from,
    coalesce(lead(valid_from) OVER (PARTITION BY code ORDER BY valid_from, rate), TIMESTAMP '9999-12-31') AS valid_to
FROM ({rate_rows}) AS listed;

-- Players and net revenue per local day and combination of dimensions. Future days, caused by wrong client clocks, are
-- excluded.
CREATE VIEW daily_segments AS
SELECT day, country, platform, build, campaign, CAST(sum(players) AS BIGINT) AS players,
    CAST(sum(new_players) AS BIGINT) AS new_players, CAST(sum(players_of_7_days) AS BIGINT) AS players_of_7_days,
    CAST(sum(players_of_30_days) AS BIGINT) AS players_of_30_days, CAST(sum(payers) AS BIGINT) AS payers,
    CAST(sum(purchases) AS BIGINT) AS purchases, CAST(sum(refunds) AS BIGINT) AS refunds,
    coalesce(sum(revenue * {rate}), 0) AS revenue, coalesce(sum(refunded * {rate}), 0) AS refunded,
    coalesce(sum(payer_revenue * {rate}), 0) AS payer_revenue, CAST(sum({unconverted}) AS BIGINT) AS unconverted
FROM metric_totals AS sold {join_rates} WHERE age IS NULL AND day <= {today} GROUP BY day, country, platform, build, campaign;

-- Active players on each day that has any, and in the 7 and 30 days ending on that day.
CREATE VIEW daily_players AS
SELECT day, sum(players) AS players, sum(new_players) AS new_players, sum(players - new_players) AS returning_players,
    sum(players_of_7_days) AS players_of_7_days, sum(players_of_30_days) AS players_of_30_days
FROM metric_totals WHERE day <= {today} GROUP BY day HAVING sum(metric_totals.players) > 0;

-- Each day's new players by their dimensions on that day, and how many were active exactly N days later. That is null
-- until the day is over.
CREATE VIEW cohort_segments AS
SELECT day AS cohort, country, platform, build, campaign, new_players AS players,
    CASE WHEN day + INTERVAL '1 day' < {today} THEN retained_1 END AS retained_1,
    CASE WHEN day + INTERVAL '3 days' < {today} THEN retained_3 END AS retained_3,
    CASE WHEN day + INTERVAL '7 days' < {today} THEN retained_7 END AS retained_7,
    CASE WHEN day + INTERVAL '14 days' < {today} THEN retained_14 END AS retained_14,
    CASE WHEN day + INTERVAL '28 days' < {today} THEN retained_28 END AS retained_28
FROM metric_totals WHERE new_players > 0 AND day <= {today};

CREATE VIEW retention AS
SELECT cohort, CAST(sum(players) AS BIGINT) AS players, 100.0 * sum(retained_1) / sum(players) AS day_1,
    100.0 * sum(retained_3) / sum(players) AS day_3, 100.0 * sum(retained_7) / sum(players) AS day_7,
    100.0 * sum(retained_14) / sum(players) AS day_14, 100.0 * sum(retained_28) / sum(players) AS day_28
FROM cohort_segments GROUP BY cohort;

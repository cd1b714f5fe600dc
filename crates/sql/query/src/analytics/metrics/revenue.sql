-- Purchases and net revenue per id and local day. `unconverted` counts the purchases and refunds that are not in the
-- revenue because they have no price or no exchange rate.
CREATE VIEW player_purchases AS
WITH sold AS (
    SELECT {day} AS day, player_id, {fact_currency} AS currency, sales - refunds AS purchases, refunds,
        sales - priced AS unpriced, coalesce(gross, 0) - coalesce(refunded, 0) AS revenue
    FROM player_facts WHERE sales > 0
)
SELECT day, player_id, CAST(sum(purchases) AS BIGINT) AS purchases, coalesce(sum(revenue * {rate}), 0) AS revenue,
    CAST(sum(refunds) AS BIGINT) AS refunds, CAST(sum({unconverted}) AS BIGINT) AS unconverted
FROM sold {join_rates} GROUP BY day, player_id;

-- Net revenue for each day with active players, purchases or refunds: in total, per active player (ARPDAU) and per
-- paying player (ARPPU). Conversion is the payers as a percentage of the active players.
CREATE VIEW daily_revenue AS
WITH days AS (
    SELECT day, CAST(sum(players) AS BIGINT) AS players, CAST(sum(payers) AS BIGINT) AS payers, sum(purchases) AS purchases,
        sum(revenue) AS revenue, sum(payer_revenue) AS payer_revenue, sum(refunds) AS refunds, sum(refunded) AS refunded,
        sum(unconverted) AS unconverted
    FROM daily_segments GROUP BY day
)
SELECT day, players, payers, purchases, revenue, revenue / nullif(players, 0) AS arpdau,
    payer_revenue / nullif(payers, 0) AS arppu, 100.0 * payers / nullif(players, 0) AS conversion, refunds, refunded, unconverted
FROM days WHERE players > 0 OR purchases > 0 OR refunds > 0;

-- All-time totals, with one row per player who has a purchase or a refund.
CREATE VIEW player_revenue AS
SELECT player_id, min(day) AS first_day, sum(purchases) AS purchases, sum(revenue) AS revenue, sum(refunds) AS refunds,
    sum(unconverted) AS unconverted
FROM player_purchases WHERE {is_player} GROUP BY player_id;

-- The net revenue of each day's new players, by their dimensions on that day: up to today, and up to and including
-- their day N. The latter is null until that day is over.
CREATE VIEW value_segments AS
WITH sold AS (
    SELECT day AS cohort, day + coalesce(age, 0) * INTERVAL '1 day' AS day, country, platform, build, campaign, currency, age,
        new_players, purchases, refunds, unpriced, revenue
    FROM metric_totals WHERE (age IS NOT NULL OR new_players > 0) AND metric_totals.day <= {today}
), converted AS (
    SELECT cohort, country, platform, build, campaign, age, new_players,
        CASE WHEN age IS NULL THEN 0 ELSE coalesce(revenue * {rate}, 0) END AS amount,
        CASE WHEN age IS NULL THEN 0 ELSE {unconverted} END AS omitted
    FROM sold {join_rates} WHERE day <= {today}
)
SELECT cohort, country, platform, build, campaign, CAST(sum(new_players) AS BIGINT) AS players, sum(amount) AS revenue,
    CASE WHEN cohort + INTERVAL '0 days' < {today} THEN sum(CASE WHEN age <= 0 THEN amount ELSE 0 END) END AS revenue_0,
    CASE WHEN cohort + INTERVAL '1 days' < {today} THEN sum(CASE WHEN age <= 1 THEN amount ELSE 0 END) END AS revenue_1,
    CASE WHEN cohort + INTERVAL '3 days' < {today} THEN sum(CASE WHEN age <= 3 THEN amount ELSE 0 END) END AS revenue_3,
    CASE WHEN cohort + INTERVAL '7 days' < {today} THEN sum(CASE WHEN age <= 7 THEN amount ELSE 0 END) END AS revenue_7,
    CASE WHEN cohort + INTERVAL '14 days' < {today} THEN sum(CASE WHEN age <= 14 THEN amount ELSE 0 END) END AS revenue_14,
    CASE WHEN cohort + INTERVAL '28 days' < {today} THEN sum(CASE WHEN age <= 28 THEN amount ELSE 0 END) END AS revenue_28,
    CASE WHEN cohort + INTERVAL '90 days' < {today} THEN sum(CASE WHEN age <= 90 THEN amount ELSE 0 END) END AS revenue_90,
    CAST(sum(omitted) AS BIGINT) AS unconverted
FROM converted GROUP BY cohort, country, platform, build, campaign;

-- The same per player, for whole cohorts.
CREATE VIEW lifetime_value AS
SELECT cohort, CAST(sum(players) AS BIGINT) AS players, sum(revenue) AS revenue, sum(revenue) / sum(players) AS per_player,
    sum(revenue_0) / sum(players) AS day_0,
    sum(revenue_1) / sum(players) AS day_1,
    sum(revenue_3) / sum(players) AS day_3,
    sum(revenue_7) / sum(players) AS day_7,
    sum(revenue_14) / sum(players) AS day_14,
    sum(revenue_28) / sum(players) AS day_28,
    sum(revenue_90) / sum(players) AS day_90,
    sum(unconverted) AS unconverted
FROM value_segments GROUP BY cohort;

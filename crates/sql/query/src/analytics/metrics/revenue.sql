-- Purchases and revenue per player and UTC day.
CREATE ROLLUP player_purchases AS
SELECT time_bucket('1 day', event_time) AS day, player_id, count(*) AS purchases, sum({price}) AS revenue
FROM events WHERE event_type IN ({purchase}) GROUP BY 1, 2;

-- Revenue for each day with active players or purchases: in total, per active player (ARPDAU) and per paying player (ARPPU).
-- Conversion is the percentage of active players who paid. Purchases without a player count as revenue, but not in ARPPU.
-- A player whose total of a day is negative has had a refund, and is not a payer. Future days are excluded.
CREATE VIEW daily_revenue AS
WITH active AS (
    SELECT day, count(*) AS players FROM player_days WHERE {is_player} AND day <= now() GROUP BY day
), paid AS (
    SELECT day, count(*) FILTER (WHERE {is_player} AND {has_paid}) AS payers, sum(purchases) AS purchases,
        sum(revenue) AS revenue, sum(revenue) FILTER (WHERE {is_player} AND {has_paid}) AS of_payers
    FROM player_purchases WHERE day <= now() GROUP BY day
)
SELECT coalesce(active.day, paid.day) AS day, coalesce(players, 0) AS players, coalesce(payers, 0) AS payers,
    coalesce(purchases, 0) AS purchases, coalesce(revenue, 0) AS revenue,
    CAST(coalesce(revenue, 0) AS DOUBLE) / players AS arpdau, CAST(of_payers AS DOUBLE) / nullif(payers, 0) AS arppu,
    100.0 * coalesce(payers, 0) / players AS conversion
FROM active FULL JOIN paid ON active.day = paid.day;

-- All-time totals, with one row per player who has ever paid.
CREATE VIEW player_revenue AS
SELECT player_id, min(day) AS first_day, sum(purchases) AS purchases, sum(revenue) AS revenue
FROM player_purchases WHERE {is_player} GROUP BY player_id;

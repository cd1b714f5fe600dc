-- Purchases and revenue per player and UTC day.
CREATE ROLLUP player_purchases AS
SELECT time_bucket('1 day', event_time) AS day, player_id, count(*) AS purchases, sum({price}) AS revenue
FROM events WHERE event_type IN ({purchase}) GROUP BY 1, 2;

-- Revenue for each day with active players: in total, per active player (ARPDAU) and per paying player (ARPPU).
-- Conversion is the percentage of active players who paid.
CREATE VIEW daily_revenue AS
WITH active AS (
    SELECT day, count(*) AS players FROM player_days GROUP BY day
), paid AS (
    SELECT day, count(*) AS payers, sum(purchases) AS purchases, sum(revenue) AS revenue FROM player_purchases GROUP BY day
)
SELECT active.day AS day, players, coalesce(payers, 0) AS payers, coalesce(purchases, 0) AS purchases, coalesce(revenue, 0) AS revenue,
    CAST(coalesce(revenue, 0) AS DOUBLE) / players AS arpdau, CAST(revenue AS DOUBLE) / payers AS arppu,
    100.0 * coalesce(payers, 0) / players AS conversion
FROM active LEFT JOIN paid ON active.day = paid.day;

-- All-time totals, with one row per player who has ever paid.
CREATE VIEW player_revenue AS
SELECT player_id, min(day) AS first_day, sum(purchases) AS purchases, sum(revenue) AS revenue FROM player_purchases GROUP BY player_id;

WITH active AS (
    SELECT day, sum(active) AS players FROM metric_rows WHERE active > 0 GROUP BY day
), paid AS (
    SELECT day, count(*) AS payers, sum(purchases) AS purchases, sum(revenue) AS revenue FROM player_purchases GROUP BY day
)
SELECT active.day AS day, players, coalesce(payers, 0) AS payers, coalesce(purchases, 0) AS purchases, coalesce(revenue, 0) AS revenue,
    CAST(coalesce(revenue, 0) AS DOUBLE) / players AS arpdau, CAST(revenue AS DOUBLE) / payers AS arppu,
    100.0 * coalesce(payers, 0) / players AS conversion
FROM active LEFT JOIN paid ON active.day = paid.day

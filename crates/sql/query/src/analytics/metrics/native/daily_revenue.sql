WITH active AS (
    SELECT day, sum(active) AS players FROM metric_rows WHERE active > 0 AND {is_past} GROUP BY day
), paid AS (
    SELECT day, count(*) FILTER (WHERE {is_player} AND {has_paid}) AS payers, sum(purchases) AS purchases, sum(revenue) AS revenue,
        sum(revenue) FILTER (WHERE {is_player} AND {has_paid}) AS of_payers
    FROM player_purchases WHERE {is_past} GROUP BY day
)
SELECT coalesce(active.day, paid.day) AS day, coalesce(players, 0) AS players, coalesce(payers, 0) AS payers,
    coalesce(purchases, 0) AS purchases, coalesce(revenue, 0) AS revenue,
    CAST(coalesce(revenue, 0) AS DOUBLE) / players AS arpdau, CAST(of_payers AS DOUBLE) / nullif(payers, 0) AS arppu,
    100.0 * coalesce(payers, 0) / players AS conversion
FROM active FULL JOIN paid ON active.day = paid.day

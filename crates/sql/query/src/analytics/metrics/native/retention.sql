WITH counted AS (
    SELECT day AS cohort, sum(new) AS players, sum(on_1) AS on_1, sum(on_3) AS on_3, sum(on_7) AS on_7,
        sum(on_14) AS on_14, sum(on_28) AS on_28
    FROM metric_rows WHERE new > 0 AND day <= now() GROUP BY day
)
SELECT cohort, players,
    CASE WHEN now() >= cohort + INTERVAL '2 days' THEN 100.0 * on_1 / players END AS day_1,
    CASE WHEN now() >= cohort + INTERVAL '4 days' THEN 100.0 * on_3 / players END AS day_3,
    CASE WHEN now() >= cohort + INTERVAL '8 days' THEN 100.0 * on_7 / players END AS day_7,
    CASE WHEN now() >= cohort + INTERVAL '15 days' THEN 100.0 * on_14 / players END AS day_14,
    CASE WHEN now() >= cohort + INTERVAL '29 days' THEN 100.0 * on_28 / players END AS day_28
FROM counted

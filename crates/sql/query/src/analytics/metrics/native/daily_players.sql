-- The series adds the days without any change, and ends on the last day with an active player.
WITH changes AS (
    SELECT day, active, new, week_change, month_change, false AS is_listed FROM metric_rows
    UNION ALL
    SELECT unnest(generate_series(min(day), max(day), INTERVAL '1 day')), 0, 0, 0, 0, true
    FROM metric_rows WHERE active > 0 AND day <= now()
), days AS (
    SELECT day, sum(active) AS active, sum(new) AS new, sum(week_change) AS week, sum(month_change) AS month
    FROM changes GROUP BY day HAVING bool_or(is_listed)
)
SELECT day, active AS players, new AS new_players, active - new AS returning_players,
    sum(week) OVER (ORDER BY day) AS players_of_7_days, sum(month) OVER (ORDER BY day) AS players_of_30_days
FROM days

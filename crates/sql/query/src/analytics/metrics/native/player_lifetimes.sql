-- Each player has one row. The aggregates give the columns the types of the stored query.
SELECT player_id, min(first_event) AS first_event, max(last_event) AS last_event, max(active_days) AS active_days,
    sum(events) AS events
FROM metric_rows GROUP BY player_id

SELECT step, CAST(event_type AS TEXT) AS event_type, sum(players) AS players
FROM metric_rows GROUP BY step, event_type ORDER BY step

SELECT minute, CAST(sum(events) AS BIGINT) AS events, CAST(sum(players) AS BIGINT) AS players,
    CAST(sum(players_of_5_minutes) AS BIGINT) AS players_of_5_minutes
FROM metric_rows GROUP BY minute

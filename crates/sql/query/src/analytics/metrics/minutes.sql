-- All events of each minute, and the active players in it and in the five minutes that end with it.
CREATE VIEW metric_minutes AS
WITH counted AS (
    SELECT time_bucket('1 minute', event_time) AS minute, player_id, count(*) AS events,
        count(*) FILTER (WHERE {is_active}{and_counted}) AS active_events
    FROM events GROUP BY 1, 2
), active AS (
    SELECT minute, lead(minute) OVER (PARTITION BY player_id ORDER BY minute) AS next
    FROM counted WHERE active_events > 0 AND {is_player}
), parts AS (
    -- An active minute counts towards the window until the player's next one. `since` is its age in minutes.
    SELECT minute + since * INTERVAL '1 minute' AS minute, 0 AS events, since
    FROM active CROSS JOIN generate_series(0, 4) AS spans (since)
    WHERE next IS NULL OR minute + since * INTERVAL '1 minute' < next
    UNION ALL
    SELECT minute, events, NULL FROM counted
)
SELECT minute, CAST(sum(events) AS BIGINT) AS events, count(*) FILTER (WHERE since = 0) AS players,
    count(since) AS players_of_5_minutes
FROM parts GROUP BY minute;

-- Starts, failures and completions per level and UTC day, each with the number of distinct players.
CREATE ROLLUP level_days AS
SELECT time_bucket('1 day', event_time) AS day, {level} AS level, event_type, count(*) AS events,
    count(DISTINCT player_id) FILTER (WHERE {is_player}) AS players
FROM events WHERE event_type IN ({level_start}, {level_fail}, {level_complete}) GROUP BY 1, 2, 3;

-- The rollups that the process tests give each game, so that every test has derived data to verify at its end.
-- Their condition is always true. It keeps them from serving the queries of a test, which must read the events.
CREATE ROLLUP IF NOT EXISTS standing_by_type AS
SELECT time_bucket('1 hour', event_time) AS bucket, event_type, count(*) AS events
FROM events WHERE event_type <> '' GROUP BY 1, 2;

CREATE ROLLUP IF NOT EXISTS standing_by_player AS
SELECT time_bucket('1 day', event_time) AS bucket, player_id, count(*) AS events
FROM events WHERE event_type <> '' GROUP BY 1, 2;

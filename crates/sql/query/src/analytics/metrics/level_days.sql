-- Starts, failures and completions per level and local day, each with the number of distinct players.
CREATE ROLLUP level_facts AS
SELECT {day_start} AS day_start, {level} AS level, event_type, count(*) AS events,
    count(DISTINCT player_id) FILTER (WHERE {is_player}) AS players
FROM events WHERE event_type IN ({level_start}, {level_fail}, {level_complete}){and_counted} GROUP BY 1, 2, 3;

CREATE VIEW level_days AS SELECT {day} AS day, level, event_type, events, players FROM level_facts;

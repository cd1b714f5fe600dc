-- A player is active on a UTC day if they have an event on that day. The rollup includes pseudo-players, because the
-- summary of days needs one without a condition.
CREATE ROLLUP player_days AS
SELECT time_bucket('1 day', event_time) AS day, player_id, count(*) AS events,
    min(event_time) AS first_event, max(event_time) AS last_event
FROM events GROUP BY 1, 2;

-- Active players on each day from the first to the last, and in the 7 and 30 days ending on that day. A player is new
-- on their first active day. Future days, caused by wrong client clocks, are excluded.
CREATE VIEW daily_players AS
WITH seen AS (
    SELECT day, lag(day) OVER player AS before, lead(day) OVER player AS next
    FROM player_days WHERE day <= now() AND {is_player} WINDOW player AS (PARTITION BY player_id ORDER BY day)
), changes AS (
    -- A player enters a window on an active day, and leaves it after 7 or 30 days without another active day.
    SELECT day + span AS day,
        CASE WHEN days = 0 THEN 1 ELSE 0 END AS active,
        CASE WHEN days = 0 AND before IS NULL THEN 1 ELSE 0 END AS new,
        CASE WHEN days = 7 THEN -1 WHEN days = 0 AND (before IS NULL OR before + INTERVAL '7 days' <= day) THEN 1 ELSE 0 END AS week,
        CASE WHEN days = 30 THEN -1 WHEN days = 0 AND (before IS NULL OR before + INTERVAL '30 days' <= day) THEN 1 ELSE 0 END AS month
    FROM seen CROSS JOIN (VALUES (0, INTERVAL '0 days'), (7, INTERVAL '7 days'), (30, INTERVAL '30 days')) AS spans (days, span)
    WHERE days = 0 OR next IS NULL OR next >= day + span
    UNION ALL
    SELECT unnest(generate_series(min(day), max(day), INTERVAL '1 day')), 0, 0, 0, 0
    FROM player_days WHERE day <= now() AND {is_player}
), days AS (
    SELECT day, sum(active) AS active, sum(new) AS new, sum(week) AS week, sum(month) AS month FROM changes GROUP BY day
)
SELECT day, active AS players, new AS new_players, active - new AS returning_players,
    sum(week) OVER (ORDER BY day) AS players_of_7_days, sum(month) OVER (ORDER BY day) AS players_of_30_days
FROM days WHERE day <= (SELECT max(day) FROM player_days WHERE day <= now() AND {is_player});

-- For each day's cohort of new players, the percentage who were active exactly N days later. It is null until that day
-- is over.
CREATE VIEW retention AS
WITH seen AS (
    SELECT day, min(day) OVER (PARTITION BY player_id) AS cohort FROM player_days WHERE day <= now() AND {is_player}
), counted AS (
    SELECT cohort, count(*) FILTER (WHERE day = cohort) AS players,
        count(*) FILTER (WHERE day = cohort + INTERVAL '1 day') AS on_1,
        count(*) FILTER (WHERE day = cohort + INTERVAL '3 days') AS on_3,
        count(*) FILTER (WHERE day = cohort + INTERVAL '7 days') AS on_7,
        count(*) FILTER (WHERE day = cohort + INTERVAL '14 days') AS on_14,
        count(*) FILTER (WHERE day = cohort + INTERVAL '28 days') AS on_28
    FROM seen GROUP BY cohort
)
SELECT cohort, players,
    CASE WHEN now() >= cohort + INTERVAL '2 days' THEN 100.0 * on_1 / players END AS day_1,
    CASE WHEN now() >= cohort + INTERVAL '4 days' THEN 100.0 * on_3 / players END AS day_3,
    CASE WHEN now() >= cohort + INTERVAL '8 days' THEN 100.0 * on_7 / players END AS day_7,
    CASE WHEN now() >= cohort + INTERVAL '15 days' THEN 100.0 * on_14 / players END AS day_14,
    CASE WHEN now() >= cohort + INTERVAL '29 days' THEN 100.0 * on_28 / players END AS day_28
FROM counted;

-- One row per player. The row remains after the player's events are dropped.
CREATE VIEW player_lifetimes AS
SELECT player_id, min(first_event) AS first_event, max(last_event) AS last_event, count(*) AS active_days, sum(events) AS events
FROM player_days WHERE {is_player} GROUP BY player_id;

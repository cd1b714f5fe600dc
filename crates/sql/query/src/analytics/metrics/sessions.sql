-- A session starts with a login, with the first event after a logout, or after a gap of more than {session_gap} that is
-- not between a login and its logout. It ends with its last event.
CREATE VIEW sessions AS
WITH marks AS (
    -- All logins and logouts. is_closed marks a login that is followed by a logout.
    SELECT player_id, seq, event_type IN ({login})
            AND lead(event_type) OVER (PARTITION BY player_id ORDER BY event_time, seq) IN ({logout}) AS is_closed
    FROM events WHERE event_type IN ({login}, {logout})
), told AS (
    SELECT events.player_id AS player_id, event_time, events.seq AS seq, is_closed,
        CASE WHEN event_type IN ({login}) THEN 1 WHEN event_type IN ({logout}) THEN 2 END AS mark
    FROM marks RIGHT JOIN events ON events.player_id = marks.player_id AND events.seq = marks.seq
), marked AS (
    SELECT player_id, event_time, seq, mark, lag(event_time) OVER player AS before, lag(mark) OVER player AS mark_before,
        last_value(is_closed) IGNORE NULLS
            OVER (PARTITION BY player_id ORDER BY event_time, seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING) AS is_in
    FROM told WINDOW player AS (PARTITION BY player_id ORDER BY event_time, seq)
), numbered AS (
    SELECT player_id, event_time, sum(CASE
            WHEN before IS NULL OR mark = 1 OR mark_before = 2 THEN 1
            WHEN is_in THEN 0
            WHEN event_time > before + INTERVAL {session_gap} THEN 1
            ELSE 0 END) OVER (PARTITION BY player_id ORDER BY event_time, seq) AS session
    FROM marked
)
SELECT player_id, session, min(event_time) AS started, max(event_time) AS ended, count(*) AS events
FROM numbered WHERE {is_player} GROUP BY player_id, session;

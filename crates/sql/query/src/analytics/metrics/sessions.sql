-- Sessions as in the basic metrics, of the events that are activity, logins or logouts. A login and its logout bridge
-- gaps only if they are closer than the longest session. A longer session is divided at each multiple of that length.
CREATE VIEW sessions AS
WITH counted AS (
    SELECT player_id, event_time, seq, CAST(date_part('epoch', event_time) * 1000 AS BIGINT) AS time_ms,
        CASE WHEN event_type IN ({login}) THEN 1 WHEN event_type IN ({logout}) THEN 2 END AS mark
    FROM events WHERE {is_player} AND ({is_active} OR event_type IN ({login}, {logout})){and_counted}
), marks AS (
    SELECT player_id, seq,
        (mark = 1 AND lead(mark) OVER player = 2 AND lead(time_ms) OVER player - time_ms < {session_max_ms}) IS TRUE AS is_closed
    FROM counted WHERE mark IS NOT NULL WINDOW player AS (PARTITION BY player_id ORDER BY event_time, seq)
), marked AS (
    SELECT counted.player_id AS player_id, event_time, counted.seq AS seq, time_ms, mark,
        lag(time_ms) OVER player AS before_ms, lag(mark) OVER player AS mark_before,
        last_value(is_closed) IGNORE NULLS OVER (
            PARTITION BY counted.player_id ORDER BY event_time, counted.seq ROWS BETWEEN UNBOUNDED PRECEDING AND 1 PRECEDING
        ) AS is_in
    FROM marks RIGHT JOIN counted ON counted.player_id = marks.player_id AND counted.seq = marks.seq
    WINDOW player AS (PARTITION BY counted.player_id ORDER BY event_time, counted.seq)
), runs AS (
    SELECT player_id, event_time, time_ms, sum(CASE
            WHEN before_ms IS NULL OR mark = 1 OR mark_before = 2 THEN 1
            WHEN is_in THEN 0
            WHEN time_ms - before_ms > {session_gap_ms} THEN 1
            ELSE 0 END) OVER (PARTITION BY player_id ORDER BY event_time, seq) AS run
    FROM marked
), pieces AS (
    SELECT player_id, event_time, run, (time_ms - min(time_ms) OVER (PARTITION BY player_id, run)) / {session_max_ms} AS piece
    FROM runs
)
SELECT player_id, row_number() OVER (PARTITION BY player_id ORDER BY run, piece) AS session, min(event_time) AS started,
    max(event_time) AS ended, count(*) AS events
FROM pieces GROUP BY player_id, run, piece;

-- The sessions that started on each local day, and their total length.
CREATE VIEW daily_sessions AS
SELECT date_trunc('day', CAST(started AS TIMESTAMPTZ) AT TIME ZONE {time_zone}) AS day, count(*) AS sessions,
    sum(date_part('epoch', ended - started)) AS seconds
FROM sessions GROUP BY 1;

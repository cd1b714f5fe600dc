-- Complete questions of an analyst, which combine several features.

-- case: cohorts-by-date
SELECT started, count(*) AS players, count(came_back.player_id) AS returned
FROM (SELECT player_id, date(min(event_time)) AS started FROM events WHERE n > 10 GROUP BY player_id) cohort
LEFT JOIN (SELECT DISTINCT player_id, date(event_time) AS active FROM events) came_back
    ON came_back.player_id = cohort.player_id AND active - 1 = started
GROUP BY started ORDER BY started;

-- case: periods-since-the-first-purchase
WITH buyers AS (
    SELECT player_id, date_trunc('month', min(event_time)) AS since
    FROM events WHERE event_type = 'purchase' GROUP BY player_id)
SELECT (extract(epoch FROM event_time - since) / (86400 * 90))::int AS quarter, count(DISTINCT player_id),
    round(count(DISTINCT player_id) FILTER (WHERE event_time > since + interval '1 year') * 100.0 / 7, 2) AS share
FROM events JOIN buyers USING (player_id) GROUP BY quarter ORDER BY quarter;

-- case: runs-of-consecutive-days
SELECT min(day), max(day) - min(day) + 1 AS length
FROM (SELECT event_time::date AS day, event_time::date - dense_rank() OVER (ORDER BY event_time::date)::int AS run
    FROM events) days
GROUP BY run ORDER BY 1;

-- case: lapsed-players
SELECT player_id FROM events WHERE event_type = 'login' GROUP BY player_id
HAVING timestamp '2025-11-03 12:00' - interval '3 weeks' > max(event_time) ORDER BY player_id;

-- case: time-between-steps
CREATE TEMP TABLE steps AS
SELECT country, max(event_time) FILTER (WHERE won) AS victory, max(event_time) FILTER (WHERE NOT won) AS defeat
FROM events GROUP BY country;
SELECT min(defeat - victory), date_trunc('second', avg(defeat - victory)) AS mean,
    count(*) FILTER (WHERE defeat - victory <= interval '2 weeks') AS close FROM steps;
SELECT country FROM steps WHERE defeat - victory > interval '30 days' ORDER BY 1;
SELECT country FROM steps WHERE defeat - victory > interval '720 hours' ORDER BY 1;
SELECT avg(wait) FROM (VALUES (interval '3 days 00:00:01'), (interval '5 hours'), (interval '1 second')) waits (wait);

-- case: rates-from-booleans
SELECT is_flawless, count(*), sum(has_won::int) * 1000 / count(*) AS per_mille
FROM (SELECT bool_and(won) AS is_flawless, bool_or(won) AS has_won FROM events GROUP BY player_id, event_type) groups
GROUP BY 1 ORDER BY 1;

-- case: visits
WITH gaps AS (
    SELECT n, event_time, extract(epoch FROM lead(event_time) OVER (ORDER BY event_time, n) - event_time) AS seconds
    FROM events),
visits AS (
    SELECT *, sum(coalesce(seconds >= 7200, true)::int) OVER (ORDER BY event_time DESC, n DESC) AS visit FROM gaps)
SELECT visit, min(seconds), max(event_time) - min(event_time) AS length FROM visits GROUP BY visit ORDER BY visit;

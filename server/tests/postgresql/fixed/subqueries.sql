-- Subqueries, joins and set-returning functions.

-- case: lateral-top-rows
SELECT wanted, best.n, best.score FROM (VALUES ('DE'), ('JP'), ('FR')) countries (wanted)
CROSS JOIN LATERAL (
    SELECT n, score FROM events WHERE country = wanted AND score IS NOT NULL ORDER BY score DESC LIMIT 2) best
ORDER BY 1, 2;

-- case: lateral-count-without-matches
SELECT wanted, totals.* FROM generate_series(4, 8) levels (wanted)
LEFT JOIN LATERAL (SELECT count(*) AS games, sum(score) AS points FROM events WHERE level = wanted) totals ON true
ORDER BY wanted;

-- case: correlated-values
SELECT n, (SELECT country FROM events WHERE item = e.item AND won ORDER BY n DESC LIMIT 1) AS last_winner
FROM events e ORDER BY n;
SELECT n, (SELECT max(score) FROM events WHERE country = e.country AND score < e.score) AS beaten
FROM events e ORDER BY n;
SELECT n FROM events e WHERE (SELECT avg(ratio) FROM events WHERE player_id = e.player_id) >= ratio ORDER BY n;

-- case: subqueries-as-grouping-keys
SELECT NOT EXISTS (SELECT 1 FROM events WHERE item = e.item AND n < e.n) AS is_first, sum(n) FROM events e
GROUP BY is_first ORDER BY is_first;
SELECT CASE item IN (SELECT item FROM events WHERE score > 800) WHEN true THEN 'strong' WHEN false THEN 'weak' END,
    sum(n) FROM events GROUP BY 1 ORDER BY 1;

-- case: rows-in-a-subquery
SELECT n FROM events WHERE (country, won, score) IN (SELECT country, won, min(score) FROM events GROUP BY 1, 2)
ORDER BY n;

-- case: constant-not-in-a-subquery
-- The level is present, absent, and absent from a list with nulls.
SELECT (SELECT count(*) FROM events WHERE 6 NOT IN (SELECT level FROM events WHERE level > 0)) AS present,
    (SELECT count(*) FROM events WHERE 9 NOT IN (SELECT level FROM events WHERE level > 0)) AS absent;
SELECT count(*) FROM events WHERE 9 NOT IN (SELECT level FROM events);

-- case: all-of-an-array-from-a-subquery
SELECT n, n <> ALL (ARRAY(SELECT level FROM events)) AS with_nulls,
    n > ALL (ARRAY(SELECT level FROM events WHERE level < 4)) AS without_nulls FROM events WHERE n < 9 ORDER BY n;
SELECT count(*) FROM events WHERE n <> ALL (ARRAY(SELECT score FROM events));

-- case: empty-subquery-of-a-constant
SELECT k, (SELECT string_to_array('a b', ' ') FROM events WHERE player_id LIKE '' ORDER BY event_time LIMIT 1) AS parts
FROM generate_series(1, 2) t (k) ORDER BY k;

-- case: aggregate-of-the-outer-query
-- The sum reads only the outer query, so it belongs to that query, which returns one row.
-- expect: result or refusal
SELECT (SELECT sum((SELECT bonus FROM (VALUES (1, 10), (2, 30)) bonuses (tier, bonus) WHERE tier = level))) AS total
FROM events;

-- case: set-difference
SELECT country, level FROM events WHERE won EXCEPT SELECT country, level FROM events WHERE NOT won ORDER BY 1, 2;

-- case: joins-with-generated-rows
WITH RECURSIVE bands (low, high) AS (
    SELECT 1, 4 UNION ALL SELECT high, high * 4 FROM bands WHERE high < 2000)
SELECT low, count(score) FROM bands LEFT JOIN events ON score >= low AND score < high GROUP BY low ORDER BY low;
SELECT weight, sum(n * weight) FROM (VALUES (2, 'login'), (5, 'purchase'), (2, 'level_end')) AS kinds (weight, kind)
JOIN events ON kind = event_type GROUP BY weight ORDER BY weight;

-- case: whole-rows-of-an-outer-join
CREATE TEMP TABLE ranks AS SELECT level, max(item) AS title FROM events WHERE level > 2 GROUP BY level;
SELECT event_type, count(ranks.*), count(ranks) FROM events LEFT JOIN ranks USING (level) GROUP BY 1 ORDER BY 1;
SELECT n FROM events LEFT JOIN ranks USING (level) WHERE ranks.* IS NULL ORDER BY n;

-- case: rows-of-nulls
SELECT count(p.*), count(DISTINCT p), count(*) FILTER (WHERE p IS NULL), count(*) FILTER (WHERE p IS NOT NULL)
FROM (VALUES (1), (2), (3)) u (x) LEFT JOIN (VALUES (1), (NULL)) p (y) ON x = coalesce(y, 2);
SELECT *, to_json(p) FROM (VALUES (1), (2), (3)) u (x) LEFT JOIN (VALUES (1), (NULL)) p (y) ON x = coalesce(y, 2)
ORDER BY x;
-- expect: refusal
SELECT coalesce(e.*, e.*) FROM events e;

-- case: calendars-without-gaps
SELECT week::date, count(n) FROM generate_series('2025-03-03'::date, '2025-04-14'::date, '1 week') week
LEFT JOIN events ON date_trunc('week', event_time)::date = week::date GROUP BY week ORDER BY week;
SELECT hour, sum(score)
FROM events RIGHT JOIN generate_series(timestamp '2025-11-01 04:00', timestamp '2025-11-01', interval '-1 hour')
    AS hours (hour) ON hour = date_trunc('hour', event_time)
GROUP BY hour ORDER BY hour;

-- case: series-with-computed-bounds
SELECT generate_series(date_trunc('month', min(event_time))::date, max(event_time)::date, interval '5 months')::date
    AS start FROM events ORDER BY start;
SELECT 'wave' AS name, generate_series(10, 1, -4) AS enemies ORDER BY enemies;
SELECT step FROM generate_series((SELECT min(score) FROM events), (SELECT count(*) FROM events), 250) steps (step)
ORDER BY step;

-- case: scalar-function-in-from
SELECT position, words[position] AS word, shout
FROM generate_series(0, 3) position, string_to_array('fire ice wind', ' ') words, upper('go') shout ORDER BY position;

-- Aggregates and grouping.

-- case: percentiles
SELECT event_type, percentile_cont(0.85) WITHIN GROUP (ORDER BY level),
    percentile_cont(0.1) WITHIN GROUP (ORDER BY price DESC) FROM events GROUP BY event_type ORDER BY event_type;
SELECT percentile_cont(ARRAY[1, 0.125, 0]) WITHIN GROUP (ORDER BY ratio) FROM events;
SELECT percentile_cont(0.25) WITHIN GROUP (ORDER BY event_time - date_trunc('month', event_time)) FROM events;

-- case: distinct-elements-are-sorted
SELECT won, array_agg(DISTINCT level ORDER BY level DESC) FROM events GROUP BY won ORDER BY won;
SELECT won, string_agg(DISTINCT player_id, ' < ' ORDER BY player_id) FROM events GROUP BY won ORDER BY won;
-- PostgreSQL sorts to remove duplicates, and queries rely on that order.
SELECT player_id, array_agg(DISTINCT country) FROM events GROUP BY player_id ORDER BY player_id;
SELECT string_agg(DISTINCT country, ','), string_agg(DISTINCT event_type, '/'),
    string_agg(DISTINCT nullif(country, country), ',') IS NULL FROM events;

-- case: aggregates-with-different-orders
-- expect: result or refusal
SELECT string_agg(x, ',' ORDER BY n), string_agg(DISTINCT x, '/' ORDER BY x)
FROM (VALUES (1, 'b'), (2, 'a'), (3, 'b')) t (n, x);

-- case: distinct-combinations
SELECT event_type, count(DISTINCT (country, won, level / 4)) FROM events GROUP BY 1 ORDER BY 1;
SELECT count(DISTINCT outcome.*) FROM (SELECT event_type, won FROM events) outcome;
SELECT count(DISTINCT ARRAY[player_id, event_time::date::text]) FROM events;

-- case: no-input-rows
SELECT min(event_time), avg(score), count(level), bool_or(won), string_agg(item, '') FROM events
WHERE n IS NOT DISTINCT FROM NULL;

-- case: subtotals
SELECT grouping(level / 3, event_type) AS omitted, level / 3 AS tier, event_type, sum(score) FROM events
GROUP BY ROLLUP (level / 3, event_type) ORDER BY 1, 2, 3;
SELECT coalesce(player_id, 'everyone'), coalesce(event_type, 'anything') AS kind, count(DISTINCT item) FROM events
GROUP BY CUBE (player_id, event_type) ORDER BY 1, kind;

-- case: order-of-grouping-sets
SELECT level FROM generate_series(7, 9) level GROUP BY GROUPING SETS ((level), (level)) ORDER BY 1;
-- The total sorts first although the condition makes the key look constant. PostgreSQL 15 sorts it last.
SELECT country, count(*) FROM events WHERE country = 'JP' GROUP BY ROLLUP (country) ORDER BY 1 NULLS FIRST;
-- reference:
SELECT key, count(*) FROM events, (VALUES (NULL), ('JP')) keys (key) WHERE country = 'JP'
GROUP BY key ORDER BY key NULLS FIRST;

-- case: constant-keys
-- The alias stands for the constant 2, not for the second column.
SELECT 2 AS season, max(score), 'ranked' AS mode FROM events GROUP BY season, mode;
SELECT 2 AS period, event_type, count(*) FROM events GROUP BY period, ROLLUP (event_type) ORDER BY 2;

-- case: one-column-under-two-keys
SELECT fixed, count(*), count(rolled)
FROM (SELECT player_id AS fixed, player_id AS rolled FROM events GROUP BY fixed, CUBE (rolled)) groups
GROUP BY fixed ORDER BY fixed;

-- case: columns-that-depend-on-a-primary-key
CREATE TEMP TABLE markets (code text PRIMARY KEY, manager text, tax int);
INSERT INTO markets VALUES ('JP', 'Rin', 10), ('DE', 'Udo', 19), ('FR', 'Udo', 20);
SELECT manager, sum(score) * tax AS owed FROM markets LEFT JOIN events ON country = code GROUP BY code ORDER BY tax;

-- case: constant-conditions-above-aggregates
-- expect: no rows
SELECT count(*) FROM events HAVING (SELECT count(*) FROM events) < 0;
-- expect: no rows
SELECT * FROM (SELECT count(*) AS total FROM events GROUP BY ROLLUP (country)) x
WHERE (SELECT count(*) FROM events) < 0;

-- case: filter-with-a-repeated-test
SELECT count(*) FILTER (WHERE CASE WHEN (country = 'DE') IS TRUE THEN true ELSE item !~* 'zz' END) FROM events;

-- case: filter-with-an-in-list
SELECT count(*) FILTER (WHERE 2 NOT IN (0, n & 6)) FROM (VALUES (1), (2), (3), (4), (5)) t (n);
SELECT n, count(*) FILTER (WHERE 2 IN (0, n & 6)) OVER (ORDER BY n) FROM (VALUES (1), (2), (3), (4)) t (n) ORDER BY n;

-- case: spread-of-one-special-float
SELECT n, stddev_pop(x), var_pop(x), var_samp(x)
FROM (SELECT n, (ARRAY['NaN', 'Infinity', '2.5'])[n::int]::float8 AS x FROM events WHERE n BETWEEN 1 AND 3) samples
GROUP BY n ORDER BY n;

-- case: concatenated-bytes
SELECT string_agg(decode(md5(player_id), 'hex'), '\xff00'::bytea ORDER BY n) FROM events WHERE n < 3;

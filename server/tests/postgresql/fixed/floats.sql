-- case: both-zeros-sort-as-equal
SELECT n FROM (SELECT n, (n % 3 - 1)::float8 * 0 AS zero FROM events) AS e ORDER BY zero, n;
SELECT n FROM (SELECT n, ((n % 3 - 1)::float8 * 0)::real AS zero FROM events) AS e ORDER BY zero DESC, n LIMIT 7;
SELECT array_agg(n ORDER BY (n % 3 - 1)::float8 * 0, n) FROM events;
SELECT DISTINCT ON (zero) n FROM (SELECT n, (n % 3 - 1)::float8 * 0 AS zero FROM events) AS e ORDER BY zero, n DESC;

-- case: nullif-of-both-zeros
SELECT n, nullif((n % 3 - 1)::float8 * 0, (n % 2)::float8) FROM events ORDER BY n;

-- case: a-computed-nan-is-the-greatest
SELECT x + y > 1, x + y = 'NaN', x * 0 > 1, x / y = 'NaN', '-NaN'::float8 > x
FROM (VALUES ('Infinity'::float8, '-Infinity'::float8)) AS v (x, y);
SELECT sum(x) > 1, avg(x) = 'NaN', stddev(x) > 1, var_pop(x) > 1, sum(DISTINCT x) > 1
FROM (VALUES ('Infinity'::float8), ('-Infinity')) AS v (x);
SELECT k, sum(x) FROM (VALUES (1, 'Infinity'::float8), (1, '-Infinity'), (2, 5), (3, 'Infinity')) AS v (k, x)
GROUP BY k ORDER BY 2;
SELECT n, sum(x) OVER (PARTITION BY player_id ORDER BY n) > 1, avg(x) OVER (ORDER BY n ROWS 1 PRECEDING) > 1
FROM (SELECT n, player_id, (n % 2 * 2 - 1) * 'Infinity'::float8 AS x FROM events) AS e ORDER BY n;

-- case: aggregates-of-floats-overflow
-- expect: error
SELECT sum(n * 0 + 1e308::float8) FROM events;
-- expect: error
SELECT avg(n * 0 + 1e308::float8) FROM events GROUP BY event_type;
-- expect: error
SELECT sum(x) FROM (VALUES (1, 'Infinity'::float8), (2, 1e308), (2, 1e308)) AS v (k, x) GROUP BY k;
-- expect: error
SELECT stddev(x) FROM (VALUES (1e200::float8), (-1e200)) AS v (x);
-- expect: error
SELECT sum(n * 0 + 1e308::float8) OVER (PARTITION BY player_id ORDER BY n) FROM events;
-- expect: error
SELECT sum(n * 0 + 1e308::float8) OVER (ORDER BY n ROWS 1 PRECEDING) FROM events;

-- Numbers, text, arrays and rows.

-- case: rounded-averages
SELECT player_id, round(avg(level), 3), avg(level)::smallint AS whole, avg(score)::bigint AS points,
    round(sum(ratio * level)::numeric, 1) AS weighted FROM events GROUP BY player_id ORDER BY 2 DESC, player_id;

-- case: casts-round
-- A float rounds half to even, and a numeric away from zero. 19.99 * 100 is just below 1999 as a float.
SELECT n, ratio::int AS from_float, ratio::numeric::int AS from_numeric, round(ratio), trunc(ratio), ceil(ratio),
    (price * 100)::bigint AS cents FROM events ORDER BY n;
SELECT won, sum((price * 1000)::int), sum(price::numeric(8, 1))::text AS exact FROM events GROUP BY won ORDER BY won;

-- case: division
SELECT n, score / 7, score % 7, score / -7 FROM events ORDER BY n;
SELECT count(*) / 7, count(won) / count(*)::numeric, -9 / 4 FROM events;

-- case: decimal-constants-are-exact
SELECT 1.1 * 3 = 3.3, 0.7 + 0.1, round(2.675, 2), round(-0.285, 2), (-4.5)::int, 0.5::bigint;

-- case: mathematical-functions
SELECT n, power(10, -n), log(n * 1000), sqrt(n), least(level, score, 3), greatest(level, NULL) FROM events
WHERE n BETWEEN 1 AND 8 ORDER BY n;

-- case: text-of-numbers
SELECT n, to_char(score * 4321, 'FM9,999,990'), (ceil(score / 40.0) * 40)::text AS band FROM events
WHERE score > 0 ORDER BY n;

-- case: float-has-double-precision
SELECT (sum(n) * 100003)::float AS total, CAST(CAST(123456789 AS float) AS bigint) AS round_trip FROM events;

-- case: overflow
-- expect: error
SELECT coins + n FROM events WHERE coins > 0;
-- expect: result or refusal
SELECT sum(coins) FROM events WHERE coins > 0;
SELECT sum(coins::numeric)::text AS total FROM events WHERE coins > 0;

-- case: histogram-buckets
SELECT width_bucket(score, -600, 600, 8) AS bucket, sum(n) FROM events GROUP BY bucket ORDER BY bucket;
-- The distance between the bounds exceeds the largest float.
SELECT width_bucket(x, -1e308::float8, 1.5e308::float8, 5)
FROM (VALUES (-9e307::float8), (1e307), (1.4e308)) t (x) ORDER BY x;
-- reference:
VALUES (1), (3), (5);

-- case: negative-zero
SELECT round(x) IN (0, 5, 6, 7, 8), round(x) IN (n - 1, 5, 6, 7), nullif(round(x), 0), CASE round(x) WHEN 0 THEN 1 END
FROM (VALUES (1, -0.3::float8), (2, 2.0)) t (n, x) ORDER BY n;

-- case: types-of-results
SELECT pg_typeof(sum(ratio::real)), pg_typeof(avg(ratio::real)), pg_typeof(count(*)) FROM events;
WITH labels AS (SELECT '12' AS digits, NULL AS nothing) SELECT pg_typeof(digits), pg_typeof(nothing) FROM labels;

-- case: untyped-results-of-case
SELECT stddev(CASE WHEN n = 2 THEN 'NaN' ELSE n::float8 END),
    bool_and(CASE WHEN n = 1 THEN 't' WHEN n = 2 THEN NULL ELSE n > 2 END) FROM (VALUES (1), (2), (3)) t (n);
SELECT n, CASE WHEN n = 1 THEN '7' ELSE n END & 6, (CASE WHEN n = 1 THEN '{9}' ELSE ARRAY[n] END)[1] AS element
FROM (VALUES (1), (2), (3)) t (n) WHERE CASE WHEN n = 1 THEN 'yes' ELSE n > 2 END ORDER BY n;

-- case: nulls-sort-last
SELECT n, price FROM events ORDER BY price DESC, n LIMIT 20;
SELECT DISTINCT ON (country, won) country, won, n FROM events ORDER BY country, won, score DESC, n;

-- case: patterns
SELECT DISTINCT item, item ~ '^(a|s)\w+$' AS matches, item ~* 'SWORD|null' AS matches_any_case,
    item ILIKE 's%D' AS is_like, item LIKE '%\%\_%' AS has_wildcards, item SIMILAR TO '(S|s)w_rd|a%' AS is_similar
FROM events ORDER BY item;
-- A wildcard that is the escape character is no longer a wildcard.
SELECT DISTINCT item, item LIKE '50%%%_o__' ESCAPE '%' AS percent, item LIKE '%__off' ESCAPE '_' AS underscore
FROM events ORDER BY item;

-- case: text-functions
SELECT DISTINCT item, split_part(item, ',', 4), initcap(item), left(item, -1), lpad(right(item, 3), 5, '.'),
    position('o' IN item), regexp_replace(item, '[aeiou]', '*'), substring(item FROM '[a-z]([a-z]+)'),
    format('<%s> has %s', item, length(item)) FROM events ORDER BY item;

-- case: trimming
SELECT DISTINCT item, trim(BOTH FROM item) AS both_ends, trim(TRAILING FROM item) AS one_end FROM events ORDER BY item;
SELECT trim(LEADING FROM 'xax', 'x') AS characters, trim(FROM ' a ') AS spaces;

-- case: casts-truncate-text
SELECT n, item::varchar(2), CAST(player_id AS character varying(3)) AS short, event_type::char(5) FROM events
ORDER BY n;

-- case: hashes
SELECT DISTINCT player_id, ('x' || left(md5('offer:' || player_id), 6))::bit(24)::int % 10 AS bucket FROM events
ORDER BY player_id;
SELECT 'xffffffff1'::text::bit(32)::int, 'xffffffff'::text::bit(32)::bigint, 'xf'::text::bit(8)::int,
    '101'::text::bit(2)::int;
SELECT hashtext(''), hashtext('a'), hashtext('player_0001'), hashtext('player_00001'),
    hashtext('Zoë of the northern guild, level 35');

-- case: valid-input
SELECT t IS JSON, t IS NOT JSON, t IS JSON OBJECT, t IS JSON ARRAY, t IS JSON SCALAR
FROM (VALUES (1, '{"a": 1}'), (2, ' [1]'), (3, '7'), (4, '{a}'), (5, NULL)) v (n, t) ORDER BY n;
-- reference:
VALUES (true, false, true, false, false), (true, false, false, true, false), (true, false, false, false, true),
    (false, true, false, false, false), (NULL, NULL, NULL, NULL, NULL);
SELECT pg_input_is_valid('"\u0000"', 'json'), pg_input_is_valid('"\u0000"', 'jsonb'), pg_input_is_valid('42', 'int'),
    pg_input_is_valid('42000000000', 'integer'), pg_input_is_valid('2025-02-30', 'date'),
    pg_input_is_valid(NULL, 'int');
-- reference:
VALUES (true, false, true, false, false, NULL);
-- expect: refusal
SELECT pg_input_is_valid('1', 'sword');

-- case: aggregated-arrays
SELECT country, levels[2] AS second, levels[40] AS beyond, array_length(levels, 1), levels @> ARRAY[6, 2]::bigint[]
FROM (SELECT country, array_agg(level ORDER BY n DESC) AS levels FROM events GROUP BY country) lists ORDER BY country;

-- case: any-and-all
SELECT n, item = ANY ('{axe,"a,b,,c","NULL"}') AS is_listed, level <> ALL (ARRAY[2, 4]) AS is_other FROM events
ORDER BY n;
SELECT sum(n) FROM events WHERE level = ANY ('{-2,5}') AND player_id <> ALL (ARRAY['dee', 'Bob']);

-- case: arrays-of-mixed-numbers
SELECT unnest(ARRAY[3, 4] || ARRAY[0.125]) AS amount ORDER BY amount;

-- case: nested-arrays
-- expect: result or refusal
SELECT ARRAY[[1, 2, 3], [4, 5, 6]]::text[] AS grid;

-- case: text-of-rows
SELECT (n, item, won) AS fields FROM events ORDER BY n;
SELECT ROW(1, NULL, '', 'a "b"', true);
SELECT (event_type, won) AS fields FROM events WHERE won IS NOT NULL GROUP BY 1 ORDER BY 1;

-- case: patterns on bytes, and nested arrays as text
-- expect: result or refusal
SELECT 'abc'::bytea LIKE '_b_' AS matches;
-- expect: result or refusal
SELECT 'abc'::bytea NOT LIKE '%6%' AS differs;
-- expect: result or refusal
SELECT array_agg(ARRAY[i, 2] ORDER BY i)::text AS pairs FROM generate_series(1, 2) AS i;
-- expect: result or refusal
SELECT array_agg(ROW(i, 'a b') ORDER BY i)::text AS pairs FROM generate_series(1, 2) AS i;

-- Window functions.

-- case: ranks-and-tiles
SELECT event_type, player_id, rank() OVER (PARTITION BY event_type ORDER BY max(level) DESC NULLS LAST) AS position
FROM events GROUP BY event_type, player_id ORDER BY position, event_type, player_id;
-- The rows do not divide evenly, so the first tiles are larger.
SELECT n, ntile(8) OVER (ORDER BY ratio, n), ntile(4) OVER (PARTITION BY won ORDER BY n) FROM events ORDER BY n;

-- case: frames-of-time
SELECT n, count(*) OVER (ORDER BY event_time::date RANGE BETWEEN CURRENT ROW AND interval '2 days' FOLLOWING)
FROM events ORDER BY n;
SELECT n, max(score) OVER (PARTITION BY won ORDER BY event_time
    RANGE BETWEEN '36 hours'::interval PRECEDING AND CAST('1 hour' AS interval) FOLLOWING) FROM events ORDER BY n;

-- case: fractions-of-integer-windows
SELECT n, round(avg(level) OVER (PARTITION BY player_id ORDER BY n ROWS 2 PRECEDING), 3) FROM events ORDER BY n;
SELECT player_id, won, sum(n) / sum(sum(n)) OVER (PARTITION BY player_id) FROM events GROUP BY 1, 2 ORDER BY 1, 2;

-- case: sliding-frames-keep-no-rounding-error
-- Subtracting the prices that leave the frame would not give exactly zero.
SELECT n, sum(spent) OVER recent = 0 AS is_idle, avg(spent) OVER recent = 0, 1 / nullif(sum(spent) OVER recent, 0)
FROM (SELECT n, CASE WHEN n % 20 < 12 THEN abs(price) ELSE 0 END AS spent FROM events) purchases
WINDOW recent AS (ORDER BY n ROWS 4 PRECEDING) ORDER BY n;
SELECT n, variance(fee) OVER recent = 0 AS is_flat, stddev_pop(fee) OVER recent = 0
FROM (SELECT n, CASE WHEN n < 30 THEN n * 1000.1::float8 ELSE 0.25 END AS fee FROM events) fees
WINDOW recent AS (ORDER BY n ROWS BETWEEN 2 PRECEDING AND 1 FOLLOWING) ORDER BY n;

-- case: nan-leaves-a-sliding-frame
SELECT sum(r) OVER w, avg(r) OVER w, var_pop(r) OVER w
FROM (VALUES (1, 'NaN'::float8), (2, 1), (3, 3), (4, NULL), (5, NULL)) v (d, r)
WINDOW w AS (ORDER BY d ROWS 1 PRECEDING) ORDER BY d;

-- case: frames-against-the-order-of-the-input
SELECT n, avg(x) OVER (ORDER BY n DESC)
FROM (SELECT * FROM (VALUES (1, 1e18::float8), (2, 4.99), (3, 0.99)) v (n, x) ORDER BY n LIMIT 3) t ORDER BY n;
SELECT n, bool_or(n = 2) OVER w, bit_or(n) OVER w
FROM (SELECT * FROM (VALUES (1), (2), (4)) v (n) ORDER BY n LIMIT 3) t WINDOW w AS (ORDER BY n DESC) ORDER BY n;

-- case: offsets-from-a-column
SELECT n, lag(item, level::int) OVER (PARTITION BY event_type ORDER BY n) FROM events ORDER BY n;
SELECT lead(n, k, -n) OVER (ORDER BY n) FROM (VALUES (1, 2), (2, NULL), (3, -1), (4, 1)) v (n, k) ORDER BY n;

-- case: lead-ignores-nulls
SELECT n, lead(price, 3) IGNORE NULLS OVER (ORDER BY n),
    lead(country, 2) IGNORE NULLS OVER (PARTITION BY event_type ORDER BY n) FROM events ORDER BY n;
-- reference:
SELECT n, (SELECT price FROM events WHERE n > e.n AND price IS NOT NULL ORDER BY n OFFSET 2 LIMIT 1),
    (SELECT country FROM events WHERE n > e.n AND event_type = e.event_type AND country IS NOT NULL
        ORDER BY n OFFSET 1 LIMIT 1)
FROM events e ORDER BY n;

-- case: defaults-and-column-offsets-ignore-nulls
SELECT n, lag(score, 2, 0) IGNORE NULLS OVER (ORDER BY n), lead(score) IGNORE NULLS OVER (ORDER BY n),
    lead(score, n % 3 + 1) IGNORE NULLS OVER (ORDER BY n) FROM events ORDER BY n;
-- reference:
SELECT n, coalesce((SELECT score FROM events WHERE n < e.n AND score IS NOT NULL ORDER BY n DESC OFFSET 1 LIMIT 1), 0),
    (SELECT score FROM events WHERE n > e.n AND score IS NOT NULL ORDER BY n LIMIT 1),
    (SELECT score FROM events WHERE n > e.n AND score IS NOT NULL ORDER BY n OFFSET e.n % 3 LIMIT 1)
FROM events e ORDER BY n;

-- case: null-offsets
SELECT n, lag(n, NULL) OVER w, lead(n, NULL::int, 7) OVER w, lag(n, nullif(1, 1), 7) OVER w, lag(n, 1 + 1) OVER w
FROM events WINDOW w AS (PARTITION BY player_id ORDER BY n) ORDER BY n;

-- case: both-zeros-are-peers
SELECT n, rank() OVER (PARTITION BY player_id ORDER BY zero), count(*) OVER (PARTITION BY zero),
    sum(n) OVER (ORDER BY zero::real), row_number() OVER (ORDER BY zero, n)
FROM (SELECT n, player_id, (n % 3 - 1)::float8 * 0 AS zero FROM events) AS e ORDER BY n;

-- case: calls-that-become-equal
SELECT n, lag(n, NULL) OVER w, lag(n, nullif(1, 1)) OVER w, lead(n, 2) OVER w, lead(n, 1 + 1) OVER w
FROM events WINDOW w AS (PARTITION BY player_id ORDER BY n) ORDER BY n;
SELECT n, sum(n * 4) OVER (ORDER BY n + 2), sum(n * (2 + 2)) OVER (ORDER BY n + (1 + 1)) FROM events ORDER BY n;
SELECT (SELECT max(a + b) FROM (SELECT ntile(2) OVER (ORDER BY n) AS a, ntile(1 + 1) OVER (ORDER BY n) AS b
    FROM events) AS e);

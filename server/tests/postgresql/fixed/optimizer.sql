-- Statements that tempt the optimizer into an unsound step. The shape of each one matters, so do not simplify it.

-- A set-returning function repeats the rows of a GROUP BY, so their keys are no longer unique.

-- case: grouping-after-a-set-function
SELECT count(*), max(games) FROM (
    SELECT ladder.event_type, rung, count(n) AS games
    FROM (SELECT event_type, generate_series(min(level), max(level)) AS rung FROM events GROUP BY event_type) ladder
    LEFT JOIN events ON events.event_type = ladder.event_type AND level = rung GROUP BY ladder.event_type, rung) rungs;

-- case: distinct-after-a-set-function
SELECT DISTINCT player_id, won
FROM (SELECT player_id, won, generate_series(1, count(*)) AS attempt FROM events GROUP BY player_id, won) attempts
ORDER BY player_id, won;

-- case: order-after-a-set-function
SELECT * FROM (SELECT event_type, unnest(array_agg(n ORDER BY n)) AS member FROM events GROUP BY event_type) members
ORDER BY event_type DESC, member DESC;

-- case: counts-after-a-set-function
SELECT k, count(*) FROM (SELECT k, generate_series(1, count(*)) AS i FROM (VALUES (1), (1), (2)) v (k) GROUP BY k) s
GROUP BY k ORDER BY k;
SELECT k, count(*) OVER (ORDER BY k)
FROM (SELECT k, generate_series(1, count(*)) AS i FROM (VALUES (1), (1), (2)) v (k) GROUP BY k) s ORDER BY k;
SELECT count(*) FROM (VALUES (1)) o (k)
LEFT JOIN (SELECT k, generate_series(1, count(*)) AS i FROM (VALUES (1), (1), (2)) v (k) GROUP BY k) s USING (k);

-- A limit must not move below a step that needs more rows than it returns.

-- case: limit-above-distinct-windows
-- The limit exceeds the 3 distinct rows, but not the 60 rows that they come from.
SELECT count(*), sum(opener) FROM (
    SELECT DISTINCT event_type, min(n) OVER (PARTITION BY event_type ORDER BY n ROWS UNBOUNDED PRECEDING) AS opener
    FROM events LIMIT 10) openers;

-- case: limit-above-nested-windows
SELECT n, sum(ahead) OVER (ORDER BY n ROWS BETWEEN CURRENT ROW AND 2 FOLLOWING) AS further
FROM (SELECT n, sum(n) OVER (ORDER BY n ROWS BETWEEN CURRENT ROW AND 3 FOLLOWING) AS ahead FROM events) sums
ORDER BY n LIMIT 5;

-- case: sort-above-a-limit
SELECT x, k FROM (SELECT k % 2 AS x, k FROM generate_series(1, 6) t (k) GROUP BY k ORDER BY 1 LIMIT 6) s
ORDER BY x, k DESC;
SELECT x FROM (SELECT k / 3 AS x, k FROM generate_series(1, 6) t (k) ORDER BY 1 LIMIT 4 OFFSET 2) s ORDER BY x, k;
SELECT count(*), max(n) FROM (
    SELECT row_number() OVER (ORDER BY k DESC) AS n
    FROM (SELECT k FROM generate_series(1, 6) t (k) LIMIT 4 OFFSET 1) s) r;

-- A sort stays unless its input has that order in all keys.

-- case: order-after-a-join-of-sorted-inputs
SELECT plays.event_type, kinds.player_id
FROM (SELECT DISTINCT event_type, player_id FROM events ORDER BY event_type, player_id LIMIT 12) kinds
JOIN (SELECT event_type FROM events ORDER BY event_type LIMIT 40) plays ON plays.event_type = kinds.event_type
ORDER BY plays.event_type, kinds.player_id;

-- case: ties-above-a-projection-of-groups
CREATE VIEW bests AS SELECT p, max(s) AS s, count(*) AS n
FROM (VALUES ('a', 4), ('f', 4), ('c', 4), ('b', 4), ('e', 4), ('z', 1)) t (p, s) GROUP BY p;
SELECT * FROM (SELECT rank() OVER (ORDER BY s DESC) AS r, p FROM bests) l ORDER BY r, p DESC LIMIT 3;
SELECT rank() OVER (ORDER BY s DESC), p FROM bests ORDER BY 1, 2;
SELECT r, p, row_number() OVER (ORDER BY r, p) FROM (SELECT rank() OVER (ORDER BY s DESC) AS r, p FROM bests) l
ORDER BY p;
SELECT * FROM (SELECT n, p FROM bests ORDER BY n LIMIT 9) l ORDER BY n, p DESC;
SELECT r, p, count(*) FROM (SELECT rank() OVER (ORDER BY s DESC) AS r, p FROM bests) l
GROUP BY r, p ORDER BY r, p DESC;
DROP VIEW bests;

-- Two lists on one column do not fold into a constant, because the column can be null.

-- case: either-of-two-exclusions
SELECT n FROM events WHERE level NOT IN (0, 2, 4, 6) OR level NOT IN (-1, 1, 3, 5) ORDER BY n;

-- case: both-of-two-lists
SELECT x IN (1, 2, 3, 4) AND x IN (5, 6, 7, 8), NOT ((x = 1 OR x = 2) AND (x = 3 OR x = 4)),
    x IN (1, 2) AND x NOT IN (3, NULL) FROM (VALUES (1), (NULL)) v (x) ORDER BY x;
SELECT count(*) FROM (VALUES (1, 1, 1), (2, 2, 3)) v (x, a, b) WHERE x IN (a, 7) AND x IN (b, 8);

-- case: conditional-elements-of-a-list
SELECT n IN (0, coalesce(l, 7)), n NOT IN (0, CASE WHEN x > 0 THEN 7 ELSE l END)
FROM (VALUES (1, -0.3::float8, NULL::bigint), (2, 2.0, 2)) t (n, x, l) ORDER BY n;

-- An expression that can fail is evaluated only for the rows that pass its guard.

-- case: guarded-expressions
CREATE VIEW inputs AS SELECT * FROM (VALUES (1, '{"a":1}'), (2, '5'), (3, '-7'), (4, NULL), (5, '0')) t (k, v);
SELECT CASE WHEN v ~ '^-?[0-9]{1,19}(\.0)?$' THEN v::numeric < -1 ELSE true END,
    CASE WHEN k = 1 THEN false ELSE v::int > 0 END FROM inputs ORDER BY k;
SELECT CASE WHEN k = 1 THEN false WHEN v::int > 0 THEN true ELSE false END,
    CASE WHEN k = 1 THEN 'a' WHEN v::int > 0 THEN 'b' ELSE 'c' END = 'b' FROM inputs ORDER BY k;
SELECT k FROM inputs WHERE CASE WHEN k > 1 AND v <> '0' THEN 10 / v::int > 0 END ORDER BY k;
SELECT coalesce(nullif(k = 1, false), v::int > 0) FROM inputs ORDER BY k;
SELECT k % 2, sum(v::int) FILTER (WHERE k > 1), max(v::int) FILTER (WHERE k > 1),
    count(DISTINCT v::int) FILTER (WHERE k > 1) FROM inputs GROUP BY 1 ORDER BY 1;
SELECT sum(v::int) FILTER (WHERE k > 1) OVER (ORDER BY k) FROM inputs ORDER BY k;
DROP VIEW inputs;

-- case: guarded-conditions
SELECT a FROM (VALUES ('1'), ('x'), ('5'), ('0')) t (a) WHERE a ~ '^[0-9]+$' AND a::int <> 0 AND 10 / a::int < 5;
-- reference:
VALUES ('5');
SELECT b FROM (VALUES (0), (1), (2), (NULL)) t (b) WHERE b <> 0 AND 4 / b = 2;
-- reference:
VALUES (2);

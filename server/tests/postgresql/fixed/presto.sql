-- The functions that Galoo takes from Presto.

-- case: aggregates
SELECT max_by(n, score), min_by(n, score), max_by(n, score) FILTER (WHERE level < 0), count_if(level > 3) FROM events;
-- reference:
SELECT (SELECT n FROM events ORDER BY score DESC NULLS LAST LIMIT 1), (SELECT n FROM events ORDER BY score LIMIT 1),
    (SELECT n FROM events WHERE level < 0 ORDER BY score DESC NULLS LAST LIMIT 1),
    (SELECT count(*) FROM events WHERE level > 3);
SELECT arbitrary(nullif(level, 3)) > 3, approx_percentile(level, 0.5), approx_percentile(level, ARRAY[0, 1])
FROM (VALUES (3), (9), (NULL), (5)) v (level);
-- reference:
VALUES (true, 5, ARRAY[3, 9]);
-- expect: refusal
SELECT max_by(n, score) OVER () FROM events;

-- case: scalar-functions
SELECT if(1 > 2, 'a', 'b'), if(NULL, 1), if(true, 1, 1 / nullif(0, 0)), regexp_extract('level_12', '([a-z]+)_(\d+)'),
    regexp_extract('level_12', '([a-z]+)_(\d+)', 2), regexp_extract('boss', '\d');
-- reference:
VALUES ('b', NULL, 1, 'level_12', '12', NULL);
-- expect: refusal
SELECT regexp_extract('a', 'a', 1);

-- case: times-with-a-zone
-- 1735690499 is 2025-01-01 00:14:59 UTC.
SELECT date(from_unixtime(1735690499, 'America/New_York')), date(from_unixtime(1735690499, '-05:00')),
    from_unixtime(1735690499, 'America/New_York') = to_timestamp(1735690499);
-- reference:
VALUES ('2024-12-31', '2024-12-31', true);
SELECT extract(hour FROM t), date(date_trunc('day', t)), date_format(t, '%H:%i'), t AT TIME ZONE 'UTC'
FROM (SELECT from_unixtime(s, 'Asia/Tokyo') AS t FROM (VALUES (1735690499)) v (s)) x;
-- reference:
VALUES (9, '2025-01-01', '09:14', '2025-01-01 00:14:59');
SELECT count(*) FROM events WHERE event_time >= from_unixtime(1735690499, 'Asia/Tokyo');
-- reference:
SELECT count(*) FROM events WHERE event_time >= '2025-01-01 00:14:59';
-- expect: refusal
SELECT from_unixtime(0, country) FROM events;

-- case: date-formats
SELECT date_format(t, '%W, %M %e %Y %H:%i:%s'), date_format(t, '%x-%v %c %r'), date_format(t, '%F %H:%M')
FROM (VALUES (timestamp '2025-01-02 03:04:05')) v (t);
-- reference:
VALUES ('Thursday, January 2 2025 03:04:05', '2025-01 1 03:04:05 AM', '2025-01-02 03:04');

-- case: formats-of-strftime
-- %M is the minute after an hour or before a second, and otherwise the month.
SELECT date_format(t, '%H:%M:%S'), date_format(t, '%d %M, %Hh'), date_format(t, '%H:%i %M'), date_format(t, f)
FROM (VALUES (timestamp '2025-03-02 10:20:30', '%M:%S'), (timestamp '2025-03-02 10:20:30', '%M %Y')) v (t, f)
ORDER BY f;
-- reference:
VALUES ('10:20:30', '02 March, 10h', '10:20 March', 'March 2025'),
    ('10:20:30', '02 March, 10h', '10:20 March', '20:30');

-- Dates, times, intervals and time zones.

-- case: differences
SELECT n, event_time::date - date '2025-01-01' AS days, event_time - timestamp '2025-01-01 06:00' AS elapsed
FROM events ORDER BY n;
SELECT player_id, span, date_part('day', span), date_part('hour', span), extract(minute FROM span),
    extract(second FROM span), extract(epoch FROM span)
FROM (SELECT player_id, max(event_time) - min(event_time) AS span FROM events GROUP BY 1) spans ORDER BY player_id;

-- case: calendar-fields
SELECT n, extract(isoyear FROM event_time), extract(week FROM event_time), extract(isodow FROM event_time),
    date_part('dow', event_time), date_part('doy', event_time), extract(quarter FROM event_time),
    extract(second FROM event_time) FROM events ORDER BY n;
-- A field is numeric, so its quotient has a fraction.
SELECT n, extract(month FROM event_time) / 5, ceil(extract(epoch FROM event_time) / 900) * 900 AS quarter_hour
FROM events ORDER BY n;

-- case: formatting-and-parsing
SELECT n, to_char(event_time, 'Dy DD Mon YYYY, HH12:MI AM'), to_char(event_time, 'IW/IYYY HH24'),
    event_time::text AS plain, event_time || ' UTC' AS suffixed FROM events ORDER BY n;
SELECT to_date('11.02.2024', 'DD.MM.YYYY'), to_date('11.02.2024', 'MM.DD.YYYY'), to_date('2024 060', 'YYYY DDD');

-- case: adding-to-dates
SELECT n, event_time::date - interval '11 months' AS clamped, event_time::date - 45 AS still_a_date,
    event_time::date + interval '100 minutes' AS with_a_time FROM events ORDER BY n;
-- BI tools shift a time before and after truncating it, to move the start of a period.
SELECT CAST(CAST(date_trunc('month', event_time + interval '-4 day') AS date) + interval '4 day' AS date) AS billed,
    sum(n) FROM events GROUP BY billed ORDER BY billed;

-- case: computed-intervals
SELECT n, event_time - interval '90 minutes' * level AS scaled, event_time + 2 * interval '1 week' AS doubled,
    event_time - (score || ' minutes')::interval AS parsed FROM events ORDER BY n;
SELECT n, event_time - make_interval(hours := 5, weeks := level::int) AS earlier, make_interval(mins => n::int)
FROM events ORDER BY n;
SELECT n, age(timestamp '2025-12-01 08:00', event_time), date_trunc('milliseconds', event_time) FROM events ORDER BY n;

-- case: text-of-intervals
SELECT interval '4000 seconds', interval '27 months', interval '3 weeks 50 hours', interval '-1 day 5 minutes';
SELECT interval(2) '1 day 0.987 seconds', interval(0) '59.6 seconds', interval '3.46' second(1);

-- case: comparing-intervals
-- An interval compares by its length, not field by field.
SELECT a, b, a < b AS is_shorter, a = b AS is_equal FROM (VALUES
    (interval '2 days', interval '49 hours'), (interval '2 months', interval '61 days'),
    (interval '1 week', interval '168 hours'), (interval '1 year', interval '359 days')) pairs (a, b) ORDER BY a;
SELECT timestamp '2024-08-01' - timestamp '2024-05-01' >= interval '2 months';
SELECT country FROM events GROUP BY 1 HAVING max(event_time) - min(event_time) < interval '620 days' ORDER BY 1;
SELECT count(*) FILTER (WHERE now() - event_time > interval '1 day'),
    count(*) FILTER (WHERE now() - event_time < interval '1 month') FROM events;

-- case: bounds-from-the-clock
SELECT sum(n) FROM events WHERE event_time BETWEEN current_date - interval '80 years' AND now() - interval '1 hour';
SELECT count(*) FROM events WHERE event_time >= current_date;

-- case: spellings-of-bounds
SELECT n FROM events WHERE event_time::time NOT BETWEEN '00:30' AND '15:00' ORDER BY n;
SELECT n FROM events WHERE event_time > '2025-04-05 14:30' AND event_time <= '2025-04-05 15:30' ORDER BY n;
SELECT n FROM events WHERE event_time BETWEEN '2025-03-30T01:00:00Z' AND '2025-03-30T02:30:00.000Z' ORDER BY n;
SELECT n FROM events WHERE event_time < timestamptz '2024-02-28T02:00:00-05:30' ORDER BY n;

-- case: bounds-finer-than-a-millisecond
-- Events have the times 00:00:00.000 and 00:00:00.001 on that day.
SELECT n FROM events WHERE event_time >= '2024-02-29 00:00:00.0004' AND event_time < '2024-03-01' ORDER BY n;
SELECT n FROM events WHERE event_time > '2024-02-28 12:00' AND event_time < '2024-02-29 00:00:00.0011' ORDER BY n;
-- expect: no rows
SELECT n FROM events WHERE event_time = '2024-02-29 00:00:00.0012';

-- case: bins
SELECT date_bin('100 hours', event_time, timestamp '2025-03-30 01:15') AS bin, sum(n) FROM events
GROUP BY bin ORDER BY bin;

-- case: ordering-by-the-source-of-a-cast
-- The first output column is also named event_time, and takes precedence.
SELECT event_time::time, n FROM events ORDER BY event_time, n;
SELECT event_time::date AS day, n FROM events ORDER BY event_time, n DESC;

-- case: precision-of-a-column
CREATE TEMP TABLE laps (id int, coarse timestamp(0), fine timestamp(2));
INSERT INTO laps VALUES (1, '2024-12-31 23:59:59.7', '2024-06-01 08:00:00.4449'), (2, NULL, '2024-06-01 08:00:00.996');
SELECT * FROM laps ORDER BY id;

-- case: local-times
-- The events lie around the clock changes of these zones.
SELECT n, event_time AT TIME ZONE 'Australia/Lord_Howe' AS island,
    to_char(event_time AT TIME ZONE 'Europe/Paris', 'DD HH24:MI') AS paris,
    extract(hour FROM event_time AT TIME ZONE 'America/Toronto') AS toronto FROM events ORDER BY n;
SELECT (event_time AT TIME ZONE 'America/Toronto')::date AS day,
    date_trunc('month', event_time AT TIME ZONE 'Pacific/Auckland') AS month,
    time_bucket('12 hours', event_time AT TIME ZONE 'Europe/Paris') AS half, sum(n)
FROM events GROUP BY 1, 2, 3 ORDER BY 1, 2, 3;
-- The pair suits a timestamp in UTC, and would shift a timestamptz the wrong way.
-- expect: refusal
SELECT event_time AT TIME ZONE 'UTC' AT TIME ZONE 'Europe/Paris' FROM events;

-- case: direction-of-a-conversion
-- A timestamp is read as a local time of the zone. A timestamptz becomes one.
SELECT n, event_time::timestamp AT TIME ZONE 'Asia/Kathmandu' AS instant,
    date_part('hour', event_time::timestamp AT TIME ZONE 'America/Toronto'),
    timezone('America/Toronto', event_time) AS local FROM events ORDER BY n;

-- case: local-buckets
SELECT n, date_trunc('week', event_time, 'America/Toronto'),
    date_trunc('day', event_time, 'Australia/Lord_Howe') FROM events ORDER BY n;
SELECT n, time_bucket('1 day', event_time, 'America/Toronto'), time_bucket('1 month', event_time, 'Europe/Paris')
FROM events ORDER BY n;
-- reference:
SELECT n, date_trunc('day', event_time, 'America/Toronto'),
    date_trunc('month', event_time, 'Europe/Paris') FROM events ORDER BY n;

-- case: zone-of-the-session
SET TIME ZONE 'America/Sao_Paulo';
SHOW TimeZone;
SELECT n, event_time, event_time::date AS day, event_time AT TIME ZONE 'UTC' AS utc FROM events ORDER BY n;
SELECT n FROM events WHERE event_time < timestamptz '2024-01-30 21:00' ORDER BY n;
SELECT n FROM events WHERE event_time < '2024-01-30 21:00' ORDER BY n;
-- expect: error
SET TIME ZONE 'Middle_Earth/Shire';
SELECT timestamptz '2024-07-01 01:00+02' AS unchanged;

-- The game metrics in plain SQL for DuckDB, for the options in run.py. The view `want_NAME` has the rows that
-- Galoo's view NAME must have. The tables are `events` and `fx`, and no two events have the same time.

CREATE VIEW counted AS
SELECT *, CAST(CAST(timezone('Europe/Berlin', timezone('UTC', event_time)) AS DATE) AS TIMESTAMP) AS day,
    player_id <> 'anonymous-7' AS is_player
FROM events WHERE NOT coalesce(tester, false) AND NOT starts_with(player_id, 'qa-');

CREATE MACRO local_today() AS CAST(CAST(timezone('Europe/Berlin', now()) AS DATE) AS TIMESTAMP);

CREATE VIEW activity AS SELECT * FROM counted WHERE is_player AND event_type NOT IN ('gift', 'refund');

CREATE VIEW segments AS
SELECT days.player_id, days.day,
    max(struct_pack(d := e.day, v := e.country)) FILTER (e.country IS NOT NULL).v AS country,
    max(struct_pack(d := e.day, v := e.platform)) FILTER (e.platform IS NOT NULL).v AS platform,
    CAST(max(struct_pack(d := e.day, v := e.build)) FILTER (e.build IS NOT NULL).v AS TEXT) AS build,
    max(struct_pack(d := e.day, v := e.campaign)) FILTER (e.campaign IS NOT NULL).v AS campaign
FROM (SELECT DISTINCT player_id, day FROM counted) AS days JOIN counted AS e ON e.player_id = days.player_id AND e.day <= days.day
GROUP BY ALL;

CREATE VIEW active_days AS SELECT DISTINCT player_id, day FROM activity;
CREATE VIEW cohorts AS
SELECT * RENAME (day AS cohort) FROM segments WHERE (player_id, day) IN (SELECT (player_id, min(day)) FROM activity GROUP BY player_id);

CREATE VIEW sales AS
SELECT player_id, is_player, day, item, event_type = 'refund' OR coalesce(price < 0, false) AS is_refund,
    CASE WHEN event_type = 'refund' THEN -abs(price) ELSE price END * CASE WHEN upper(coalesce(currency, 'usd')) = 'USD' THEN 1 ELSE
        (SELECT arg_max(rate, valid_from) FROM fx WHERE fx.currency = upper(counted.currency) AND valid_from <= day) END AS amount
FROM counted WHERE event_type IN ('purchase', 'refund');

CREATE VIEW payer_days AS SELECT DISTINCT player_id, day FROM sales WHERE is_player AND NOT is_refund;

-- For each day, the players with activity in the last 30 days, and their latest active day.
CREATE VIEW recent AS
SELECT player_id, calendar.day, max(active_days.day) AS latest
FROM (SELECT DISTINCT day + to_days(CAST(n AS INT)) AS day FROM active_days, range(30) AS r (n)) AS calendar
JOIN active_days ON active_days.day BETWEEN calendar.day - INTERVAL 29 DAY AND calendar.day GROUP BY ALL;

CREATE VIEW daily AS
WITH parts AS (
    SELECT recent.day, country, platform, build, campaign, count(*) FILTER (latest = recent.day) AS players,
        count(*) FILTER ((recent.player_id, recent.day) IN (SELECT (player_id, cohort) FROM cohorts)) AS new_players,
        count(*) FILTER (latest > recent.day - INTERVAL 7 DAY) AS week, count(*) AS month
    FROM recent JOIN segments ON segments.player_id = recent.player_id AND segments.day = latest GROUP BY ALL
    UNION ALL BY NAME
    SELECT day, country, platform, build, campaign, count(DISTINCT player_id) FILTER (is_player AND NOT is_refund) AS payers,
        count(*) FILTER (NOT is_refund) AS purchases, count(*) FILTER (is_refund) AS refunds, sum(amount) AS revenue,
        -sum(amount) FILTER (is_refund) AS refunded,
        sum(amount) FILTER ((player_id, day) IN (SELECT (player_id, day) FROM payer_days)) AS payer_revenue,
        count(*) FILTER (amount IS NULL) AS unconverted
    FROM sales JOIN segments USING (player_id, day) GROUP BY ALL
)
SELECT day, country, platform, build, campaign, coalesce(sum(COLUMNS(* EXCLUDE (day, country, platform, build, campaign))), 0)
FROM parts WHERE day <= local_today() GROUP BY day, country, platform, build, campaign;

CREATE VIEW want_daily_segments AS SELECT * FROM daily;

CREATE VIEW want_daily_players AS
SELECT day, count(DISTINCT player_id), (SELECT count(*) FROM cohorts WHERE cohort = a.day),
    count(DISTINCT player_id) FILTER (player_id IN (SELECT player_id FROM cohorts WHERE cohort < a.day)),
    (SELECT count(DISTINCT player_id) FROM activity AS b WHERE b.day BETWEEN a.day - INTERVAL 6 DAY AND a.day),
    (SELECT count(DISTINCT player_id) FROM activity AS b WHERE b.day BETWEEN a.day - INTERVAL 29 DAY AND a.day)
FROM activity AS a WHERE day <= local_today() GROUP BY day;

CREATE VIEW want_daily_revenue AS
SELECT day, sum(players), sum(payers), sum(purchases), sum(revenue), sum(revenue) / nullif(sum(players), 0),
    sum(payer_revenue) / nullif(sum(payers), 0), 100 * sum(payers) / nullif(sum(players), 0), sum(refunds), sum(refunded),
    sum(unconverted)
FROM daily GROUP BY day HAVING sum(players + purchases + refunds) > 0;

CREATE VIEW returns AS
SELECT cohorts.*, date_diff('day', cohort, day) AS age FROM cohorts JOIN active_days USING (player_id) WHERE cohort <= local_today();

CREATE VIEW want_cohort_segments AS
SELECT cohort, country, platform, build, campaign, count(DISTINCT player_id), count(*) FILTER (age = 1), count(*) FILTER (age = 3),
    count(*) FILTER (age = 7), count(*) FILTER (age = 14), count(*) FILTER (age = 28)
FROM returns GROUP BY ALL;

CREATE MACRO retained(age, days, player_id) AS 100 * count(*) FILTER (age = days) / count(DISTINCT player_id);
CREATE VIEW want_retention AS
SELECT cohort, count(DISTINCT player_id), retained(age, 1, player_id), retained(age, 3, player_id), retained(age, 7, player_id),
    retained(age, 14, player_id), retained(age, 28, player_id)
FROM returns GROUP BY cohort;

CREATE VIEW spending AS
SELECT cohorts.*, date_diff('day', cohort, day) AS age, amount, day IS NOT NULL AND amount IS NULL AS is_omitted
FROM cohorts LEFT JOIN (FROM sales WHERE day <= local_today()) USING (player_id) WHERE cohort <= local_today();

CREATE MACRO spent(amount, age, days) AS coalesce(sum(amount) FILTER (age <= days), 0);
CREATE VIEW want_value_segments AS
SELECT cohort, country, platform, build, campaign, count(DISTINCT player_id), coalesce(sum(amount), 0), spent(amount, age, 0),
    spent(amount, age, 1), spent(amount, age, 3), spent(amount, age, 7), spent(amount, age, 14), spent(amount, age, 28),
    spent(amount, age, 90), count(*) FILTER (is_omitted)
FROM spending GROUP BY cohort, country, platform, build, campaign;

CREATE VIEW want_lifetime_value AS
SELECT cohort, count(DISTINCT player_id) AS n, coalesce(sum(amount), 0) AS total, total / n, spent(amount, age, 0) / n,
    spent(amount, age, 1) / n, spent(amount, age, 3) / n, spent(amount, age, 7) / n, spent(amount, age, 14) / n,
    spent(amount, age, 28) / n, spent(amount, age, 90) / n, count(*) FILTER (is_omitted)
FROM spending GROUP BY cohort;

CREATE VIEW want_player_days AS
SELECT day, player_id, count(*), min(event_time) AS first_event, max(event_time) AS last_event
FROM counted WHERE event_type NOT IN ('gift', 'refund') GROUP BY ALL;

CREATE VIEW want_player_lifetimes AS
SELECT player_id, min(event_time) AS first_event, max(event_time) AS last_event, count(DISTINCT day), count(*)
FROM activity GROUP BY ALL;

CREATE VIEW want_player_purchases AS
SELECT day, player_id, count(*) FILTER (NOT is_refund), coalesce(sum(amount), 0), count(*) FILTER (is_refund),
    count(*) FILTER (amount IS NULL)
FROM sales GROUP BY day, player_id;

CREATE VIEW want_player_revenue AS
SELECT player_id, min(day), count(*) FILTER (NOT is_refund), coalesce(sum(amount), 0), count(*) FILTER (is_refund),
    count(*) FILTER (amount IS NULL)
FROM sales WHERE is_player GROUP BY player_id;

CREATE VIEW want_item_sales AS
SELECT day, item, count(*), count(DISTINCT player_id) FILTER (is_player) FROM sales WHERE NOT is_refund GROUP BY ALL;

CREATE VIEW want_item_revenue AS
SELECT day, item, coalesce(sum(amount), 0), count(*) FILTER (amount IS NULL) FROM sales GROUP BY day, item;

CREATE VIEW want_level_days AS
SELECT day, level, event_type, count(*), count(DISTINCT player_id) FILTER (is_player)
FROM counted WHERE starts_with(event_type, 'level_') GROUP BY ALL;

CREATE VIEW want_levels AS
SELECT level, count(*) FILTER (event_type = 'level_start') AS starts, count(*) FILTER (event_type = 'level_fail'),
    count(*) FILTER (event_type = 'level_complete') AS completions, 100 * completions / nullif(starts, 0)
FROM counted WHERE starts_with(event_type, 'level_') GROUP BY level;

CREATE VIEW want_player_scores AS SELECT day, player_id, max(score) FROM counted WHERE score IS NOT NULL GROUP BY ALL;

CREATE VIEW want_leaderboard AS
SELECT rank() OVER (ORDER BY max(score) DESC), player_id, max(score) FROM counted WHERE is_player AND score IS NOT NULL
GROUP BY player_id;

CREATE VIEW want_funnel AS
WITH one AS (
    SELECT player_id, event_time AS began FROM activity WHERE event_type = 'login'
), two AS (
    SELECT player_id, began, min(event_time) AS reached FROM one JOIN activity USING (player_id)
    WHERE event_type = 'level_start' AND event_time BETWEEN began AND began + INTERVAL 6 DAY GROUP BY ALL
)
SELECT 1, 'login', count(DISTINCT player_id) FROM one
UNION ALL SELECT 2, 'level_start', count(DISTINCT player_id) FROM two
UNION ALL SELECT 3, 'purchase', count(DISTINCT player_id) FROM two JOIN activity USING (player_id)
WHERE event_type = 'purchase' AND event_time BETWEEN reached AND began + INTERVAL 6 DAY;

CREATE VIEW want_sessions AS
WITH marks AS (
    SELECT player_id, event_type, event_time AS opened, lead(event_time) OVER w AS closed, lead(event_type) OVER w AS next_type
    FROM activity WHERE event_type IN ('login', 'logout') WINDOW w AS (PARTITION BY player_id ORDER BY event_time)
), steps AS (
    SELECT player_id, event_type, event_time, lag(event_time) OVER w AS previous_time, lag(event_type) OVER w AS previous_type
    FROM activity WINDOW w AS (PARTITION BY player_id ORDER BY event_time)
), starts AS (
    SELECT player_id, event_time AS began FROM steps
    WHERE previous_time IS NULL OR event_type = 'login' OR previous_type = 'logout' OR (
        event_time > previous_time + INTERVAL 30 MINUTE AND NOT EXISTS (
            FROM marks WHERE marks.player_id = steps.player_id AND marks.event_type = 'login' AND next_type = 'logout'
                AND closed < opened + INTERVAL 2 HOUR AND steps.event_time BETWEEN opened AND closed))
)
SELECT activity.player_id, row_number() OVER (PARTITION BY activity.player_id ORDER BY min(event_time)) AS session,
    min(event_time) AS started, max(event_time) AS ended, count(*) AS events
FROM activity ASOF JOIN starts ON activity.player_id = starts.player_id AND event_time >= began
GROUP BY activity.player_id, began, (epoch_ms(event_time) - epoch_ms(began)) // 7200000;

CREATE VIEW want_concurrent_players AS
SELECT minute, (
    SELECT count(*) FROM want_sessions WHERE started < minute + INTERVAL 1 MINUTE AND ended >= minute + INTERVAL 1 MINUTE
) AS players
FROM (SELECT DISTINCT date_trunc('minute', unnest([started, ended])) AS minute FROM want_sessions);

CREATE VIEW want_daily_sessions AS
SELECT day, count(*), sum(epoch_ms(ended) - epoch_ms(started)) / 1000
FROM want_sessions JOIN activity ON event_time = started GROUP BY day;

CREATE VIEW want_metric_minutes AS
WITH parts AS (
    SELECT date_trunc('minute', event_time) AS minute, 1 AS events, NULL AS player_id, NULL AS since FROM events
    UNION ALL
    SELECT date_trunc('minute', event_time) + to_minutes(since), 0, player_id, since FROM activity, range(5) AS spans (since)
)
SELECT minute, sum(events), count(DISTINCT player_id) FILTER (since = 0), count(DISTINCT player_id) FROM parts GROUP BY 1;

SELECT breakdown, cohort, period, cohort_size, players, CAST(players AS FLOAT8) / cohort_size AS rate,
  ends <= now() AND (ends <= $to_time_zoned OR $to_time IS NULL) AS is_complete
FROM (
  SELECT breakdown, cohort, period, cohort_size,
    CASE WHEN period = counted_period THEN counted_players ELSE 0 END
      + CASE WHEN $bounded THEN 0 ELSE later_players END AS players,
    (cohort + period * CAST('1 ' || CAST($period AS TEXT) AS INTERVAL)) AT TIME ZONE $time_zone AS begins,
    (cohort + (period + 1) * CAST('1 ' || CAST($period AS TEXT) AS INTERVAL)) AT TIME ZONE $time_zone AS ends
  FROM (
    -- Each row also supplies those of the periods without players after it.
    SELECT breakdown, DATE '1970-01-01' + CAST(cohort_day AS INTEGER) AS cohort, cohort_size, counted_period,
      counted_players, later_players,
      generate_series(counted_period, coalesce(next_period - 1, CAST($periods AS BIGINT))) AS period
    FROM (
      -- Every player of a cohort has a row for the period -1.
      SELECT breakdown, cohort_day, counted_period, counted_players,
        max(counted_players) OVER (PARTITION BY breakdown, cohort_day) AS cohort_size,
        lead(counted_period) OVER (PARTITION BY breakdown, cohort_day ORDER BY counted_period) AS next_period,
        CAST(sum(counted_players) OVER (PARTITION BY breakdown, cohort_day ORDER BY counted_period DESC) AS BIGINT)
          - counted_players AS later_players
      FROM (
        SELECT breakdown, cohort_day, period AS counted_period, count(*) AS counted_players
        FROM ({player_rows}) AS "~players"
        GROUP BY breakdown, cohort_day, period
      ) AS "~counted"
    ) AS "~compared"
  ) AS "~filled"
) AS "~periods"
WHERE period >= 0 AND begins <= now() AND (begins < $to_time_zoned OR $to_time IS NULL)
ORDER BY breakdown, cohort, period

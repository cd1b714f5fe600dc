SELECT breakdown, step, ($names)[step] AS name, players,
  CAST(players AS FLOAT8) / entered AS conversion,
  CAST(players AS FLOAT8) / previous AS step_conversion,
  avg_seconds, median_seconds, avg_step_seconds, median_step_seconds
FROM (
  SELECT breakdown, step, entered, previous,
    CASE WHEN step = reached THEN reached_players ELSE 0 END AS players,
    CASE WHEN step = reached THEN avg_total END AS avg_seconds,
    CASE WHEN step = reached THEN median_total END AS median_seconds,
    CASE WHEN step = reached THEN avg_single END AS avg_step_seconds,
    CASE WHEN step = reached THEN median_single END AS median_step_seconds
  FROM (
    -- The furthest step that any player has reached also supplies the rows of the steps after it.
    SELECT breakdown, reached, reached_players, entered, previous, avg_total, median_total, avg_single, median_single,
      generate_series(reached, CASE WHEN reached = furthest THEN $step_count ELSE reached END) AS step
    FROM (
      SELECT breakdown, reached, reached_players, avg_total, median_total, avg_single, median_single,
        max(reached) OVER (PARTITION BY breakdown) AS furthest,
        max(reached_players) OVER (PARTITION BY breakdown) AS entered,
        coalesce(lag(reached_players) OVER (PARTITION BY breakdown ORDER BY reached), reached_players) AS previous
      FROM (
        SELECT breakdown, step AS reached, count(*) AS reached_players,
          avg(seconds) FILTER (WHERE step > 1) AS avg_total,
          median(seconds) FILTER (WHERE step > 1) AS median_total,
          avg(step_seconds) FILTER (WHERE step > 1) AS avg_single,
          median(step_seconds) FILTER (WHERE step > 1) AS median_single
        FROM ({player_rows}) AS "~players"
        GROUP BY breakdown, step
      ) AS "~counted"
    ) AS "~compared"
  ) AS "~filled"
) AS "~steps"
ORDER BY breakdown, step

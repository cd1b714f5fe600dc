SELECT breakdown, ($names)[metric_number] AS metric, ($variants)[variant_number] AS variant,
  variant_number = 1 AS is_control, players, mixed_players, mean, sqrt(variance) AS stddev,
  mean - critical * sqrt(variance / players) AS mean_low,
  mean + critical * sqrt(variance / players) AS mean_high,
  difference,
  difference - critical * sqrt(difference_variance) AS difference_low,
  difference + critical * sqrt(difference_variance) AS difference_high,
  difference / nullif(abs(control_mean), 0) AS lift,
  "analysis.chi_square_tail"(difference * difference / nullif(difference_variance, 0), 1) AS p_value,
  -- Pearson's statistic as the sum of observed^2 / expected, less the total. A variant without players adds no term.
  "analysis.chi_square_tail"(squares * $total_weight / total - total, $variant_count - 1) AS sample_ratio_p_value
FROM (
  SELECT breakdown, metric_number, variant_number, players, mixed_players, mean, variance, control_mean, total, squares,
    "analysis.critical_value"(CAST($confidence AS FLOAT8)) AS critical,
    CASE WHEN variant_number > 1 THEN mean - control_mean END AS difference,
    CASE WHEN variant_number > 1 THEN variance / players + control_mean_variance END AS difference_variance
  FROM (
    SELECT breakdown, metric_number, variant_number, players, mixed_players, mean, variance,
      max(CASE WHEN variant_number = 1 THEN mean END) OVER per_metric AS control_mean,
      max(CASE WHEN variant_number = 1 THEN variance / players END) OVER per_metric AS control_mean_variance,
      sum(CAST(players AS FLOAT8)) OVER per_metric AS total,
      sum(CAST(players AS FLOAT8) * players / ($weights)[variant_number]) OVER per_metric AS squares
    FROM (
      SELECT breakdown, metric_number, variant_number, count(*) AS players,
        count(*) FILTER (WHERE variants_seen > 1) AS mixed_players, avg(value) AS mean, var_samp(value) AS variance
      FROM ({player_rows}) AS "~players"
      GROUP BY breakdown, metric_number, variant_number
    ) AS "~counted"
    WINDOW per_metric AS (PARTITION BY breakdown, metric_number)
  ) AS "~compared"
) AS "~differences"
ORDER BY breakdown, metric_number, variant_number

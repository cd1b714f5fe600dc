SELECT day, CAST(sum(sessions) AS BIGINT) AS sessions, sum(seconds) AS seconds FROM metric_rows GROUP BY day

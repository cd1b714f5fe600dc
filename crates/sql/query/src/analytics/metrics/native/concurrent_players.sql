WITH minutes AS (
    SELECT minute, sum(change) AS change FROM metric_rows GROUP BY minute
)
SELECT minute, sum(change) OVER (ORDER BY minute) AS players FROM minutes

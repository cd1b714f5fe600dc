-- Each player has one row.
SELECT rank() OVER (ORDER BY {score} DESC) AS rank, player_id, {score} AS score FROM metric_rows

-- The best {score} of each player on each UTC day. The filter does not convert a nested score, because a mistyped value
-- in a filter would make its bucket unreadable. The best score is null if all scores of the day are mistyped.
CREATE ROLLUP player_scores AS
SELECT time_bucket('1 day', event_time) AS day, player_id, max({score}) AS score FROM events WHERE {raw_score} IS NOT NULL GROUP BY 1, 2;

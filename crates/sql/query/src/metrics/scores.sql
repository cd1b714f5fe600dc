-- The best {score} of each player on each UTC day.
CREATE ROLLUP player_scores AS
SELECT time_bucket('1 day', event_time) AS day, player_id, max({score}) AS score FROM events WHERE {score} IS NOT NULL GROUP BY 1, 2;

-- Players ranked by their all-time best score. Equal scores share a rank.
CREATE VIEW leaderboard AS
WITH best AS (
    SELECT player_id, max(score) AS score FROM player_scores WHERE {is_player} GROUP BY player_id
)
SELECT rank() OVER (ORDER BY score DESC) AS rank, player_id, score FROM best;

-- Players ranked by their all-time best score. Equal scores share a rank.
CREATE VIEW leaderboard AS
WITH best AS (
    SELECT player_id, max(score) AS score FROM player_scores WHERE {is_player} AND score IS NOT NULL GROUP BY player_id
)
SELECT rank() OVER (ORDER BY score DESC) AS rank, player_id, score FROM best;

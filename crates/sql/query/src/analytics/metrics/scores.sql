-- The best score of each player on each local day. The filter does not convert a nested score, because a mistyped value
-- in a filter would make its bucket unreadable. The best score is null if all scores of the day are mistyped.
CREATE ROLLUP score_facts AS
SELECT {day_start} AS day_start, player_id, max({score}) AS score
FROM events WHERE {raw_score} IS NOT NULL{and_counted} GROUP BY 1, 2;

CREATE VIEW player_scores AS SELECT {day} AS day, player_id, score FROM score_facts;

-- The number of players with an open session at the end of each minute in which a session started or ended.
CREATE VIEW concurrent_players AS
WITH changes AS (
    SELECT date_trunc('minute', CASE WHEN change = 1 THEN started ELSE ended END) AS minute, change
    FROM sessions CROSS JOIN (VALUES (1), (-1)) AS changes (change)
), minutes AS (
    SELECT minute, sum(change) AS change FROM changes GROUP BY minute
)
SELECT minute, sum(change) OVER (ORDER BY minute) AS players FROM minutes;

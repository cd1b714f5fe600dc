-- All-time starts, failures and completions per level, with completions as a percentage of starts.
CREATE VIEW levels AS
WITH counted AS (
    SELECT level, coalesce(sum(events) FILTER (WHERE event_type IN ({level_start})), 0) AS starts,
        coalesce(sum(events) FILTER (WHERE event_type IN ({level_fail})), 0) AS fails,
        coalesce(sum(events) FILTER (WHERE event_type IN ({level_complete})), 0) AS completions
    FROM level_days GROUP BY level
)
SELECT level, starts, fails, completions, 100.0 * completions / nullif(starts, 0) AS completed FROM counted;

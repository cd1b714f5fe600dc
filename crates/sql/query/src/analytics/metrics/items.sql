-- Purchases and distinct buyers per item and UTC day.
CREATE ROLLUP item_sales AS
SELECT time_bucket('1 day', event_time) AS day, {item} AS item, count(*) AS purchases,
    count(DISTINCT player_id) FILTER (WHERE {is_player}) AS buyers
FROM events WHERE event_type IN ({purchase}) GROUP BY 1, 2;

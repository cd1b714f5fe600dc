-- Revenue per item and UTC day.
CREATE ROLLUP item_revenue AS
SELECT time_bucket('1 day', event_time) AS day, {item} AS item, sum({price}) AS revenue
FROM events WHERE event_type IN ({purchase}) GROUP BY 1, 2;

-- Purchases without refunds, and distinct buyers, per item and local day.
CREATE ROLLUP item_facts AS
SELECT {day_start} AS day_start, {item} AS item, count(*) FILTER (WHERE ({is_refund}) IS NOT TRUE) AS purchases,
    count(DISTINCT player_id) FILTER (WHERE {is_player} AND ({is_refund}) IS NOT TRUE) AS buyers
FROM events WHERE event_type IN ({purchase}){and_counted} GROUP BY 1, 2;

CREATE VIEW item_sales AS SELECT {day} AS day, item, purchases, buyers FROM item_facts WHERE purchases > 0;

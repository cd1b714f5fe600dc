-- Net revenue per item and local day.
CREATE ROLLUP item_amounts AS
SELECT {day_start} AS day_start, {item} AS item{currency_group}{fact_amounts}
FROM events WHERE event_type IN ({sale}){and_counted} GROUP BY {item_keys};

CREATE VIEW item_revenue AS
WITH sold AS (
    SELECT {day} AS day, item, {fact_currency} AS currency, sales - refunds AS purchases, refunds,
        sales - priced AS unpriced, coalesce(gross, 0) - coalesce(refunded, 0) AS revenue
    FROM item_amounts
)
SELECT day, item, coalesce(sum(revenue * {rate}), 0) AS revenue, CAST(sum({unconverted}) AS BIGINT) AS unconverted
FROM sold {join_rates} GROUP BY day, item;

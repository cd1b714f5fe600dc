SELECT day, country, platform, build, campaign, currency, age,
    CAST(sum(players) AS BIGINT) AS players, CAST(sum(new_players) AS BIGINT) AS new_players,
    CAST(sum(players_of_7_days) AS BIGINT) AS players_of_7_days, CAST(sum(players_of_30_days) AS BIGINT) AS players_of_30_days,
    CAST(sum(retained_1) AS BIGINT) AS retained_1, CAST(sum(retained_3) AS BIGINT) AS retained_3,
    CAST(sum(retained_7) AS BIGINT) AS retained_7, CAST(sum(retained_14) AS BIGINT) AS retained_14,
    CAST(sum(retained_28) AS BIGINT) AS retained_28, CAST(sum(payers) AS BIGINT) AS payers,
    CAST(sum(purchases) AS BIGINT) AS purchases, CAST(sum(refunds) AS BIGINT) AS refunds,
    CAST(sum(unpriced) AS BIGINT) AS unpriced, sum(revenue) AS revenue, sum(refunded) AS refunded,
    sum(payer_revenue) AS payer_revenue
FROM metric_rows GROUP BY day, country, platform, build, campaign, currency, age

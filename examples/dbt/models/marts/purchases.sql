{{ config(
    materialized='incremental',
    incremental_strategy='append',
    pre_hook="set local galoo.player_column = 'player_id'"
) }}

select purchases.player_id, purchases.purchased_at, items.item, items.category, items.cents
from {{ ref('stg_purchases') }} as purchases
join {{ ref('items') }} as items on items.item = purchases.item
{% if is_incremental() %}
-- An event that arrives later with an earlier time needs --full-refresh.
where purchases.purchased_at > (select coalesce(max(purchased_at), '1970-01-01') from {{ this }})
{% endif %}

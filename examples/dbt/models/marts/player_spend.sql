{{ config(
    materialized='incremental',
    incremental_strategy='delete+insert',
    unique_key='player_id',
    pre_hook="set local galoo.player_column = 'player_id'"
) }}

select player_id, count(*) as purchases, sum(cents) as cents, max(purchased_at) as last_purchased_at
from {{ ref('purchases') }}
group by player_id
{% if is_incremental() %}
having max(purchased_at) > (select coalesce(max(last_purchased_at), '1970-01-01') from {{ this }})
{% endif %}

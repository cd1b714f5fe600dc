{{ config(materialized='table') }}

select category, count(distinct player_id) as buyers from {{ ref('purchases') }} group by category

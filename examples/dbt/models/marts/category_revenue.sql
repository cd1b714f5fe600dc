{{ config(materialized='table') }}

select category, sum(cents) as cents from {{ ref('purchases') }} group by category

with category_revenue as (
    select * from {{ ref('category_revenue') }}
)

select category_revenue.category, category_revenue.cents, buyers.buyers
from category_revenue
join {{ ref('category_buyers') }} as buyers on buyers.category = category_revenue.category

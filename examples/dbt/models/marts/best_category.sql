select category, cents from {{ ref('categories') }} order by cents desc limit 1

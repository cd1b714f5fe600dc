select by_player.cents as by_player, by_category.cents as by_category
from (select sum(cents) as cents from {{ ref('player_spend') }}) as by_player
cross join (select sum(cents) as cents from {{ ref('categories') }}) as by_category
where by_player.cents is distinct from by_category.cents

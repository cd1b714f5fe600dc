select player_id, event_time as purchased_at, item
from {{ source('game', 'events') }}
where event_type = 'purchase'

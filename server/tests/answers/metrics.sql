-- Questions of *.answers.json once more, asked of what CREATE GAME METRICS makes; laid out as queries.sql is.

-- name: events
select sum(events) from player_lifetimes

-- name: players
select sum(new_players) from daily_players

-- name: time_range_ms
select arrow_cast(min(first_event), 'Int64'), arrow_cast(max(last_event), 'Int64') from player_lifetimes

-- name: top10_players_by_events
select player_id, sum(events) c from sessions group by 1 order by c desc, 1 limit 10

-- name: daily_active_players
select to_char(day, 'YYYY-MM-DD') d, players from daily_players where players > 0 order by 1

-- name: monthly_active_players
select to_char(day, 'YYYY-MM') d, count(distinct player_id) from player_days group by 1 order by 1

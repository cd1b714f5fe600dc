-- JSON operators and functions on `properties` and on nested properties.

-- case: paths
SELECT device ->> 'ver' AS version, properties #>> '{cart,1,qty}' AS second, sum(n) FROM events
GROUP BY 1, 2 ORDER BY 1, 2;
SELECT n, device #>> '{screen,dpi}', device::jsonb ->> 'os' FROM events
WHERE properties -> 'device' -> 'screen' ->> 'w' = '720' AND properties ->> 'won' = 'false' ORDER BY n;

-- case: containment
SELECT n FROM events WHERE properties @> '{"won": true, "device": {"screen": {"w": 720}}}' ORDER BY n;
SELECT n, tags ?| ARRAY['os', '1'] AS has_any, tags ?& ARRAY['a', 'b'] AS has_all, cart @> '[{"qty": 2}]' AS has_pair
FROM events ORDER BY n;

-- case: elements-as-rows
SELECT player_id, max((line ->> 'qty')::int * level) FROM events CROSS JOIN jsonb_array_elements(cart) line
WHERE line ->> 'id' <> 'axe' GROUP BY player_id ORDER BY player_id;
SELECT n, jsonb_array_length(cart), sum((line ->> 'qty')::int) FROM events, json_array_elements(cart::json) line
GROUP BY 1, 2 ORDER BY n;
SELECT n, jsonb_array_elements_text(tags) AS tag FROM events ORDER BY n, tag;
SELECT n, jsonb_object_keys(properties) AS name FROM events WHERE n < 6 ORDER BY n, name;

-- case: positions-in-arrays
SELECT n, tags -> 1 AS quoted, tags ->> -2 AS plain, cart -> -1 -> 'id' AS last FROM events ORDER BY n;
-- A subscript that is text still selects an element of an array.
SELECT n, (tags::jsonb)['1'] AS second, (tags::jsonb)['-1'] AS last FROM events ORDER BY n;

-- case: scalars
-- A scalar acts as an array of one element, and JSON numbers compare by value.
SELECT n, properties -> 'level' ->> 0 AS itself, properties -> 'level' ->> 1 AS beyond,
    properties -> 'score' <= '95' AS is_low FROM events ORDER BY n;

-- case: building-objects
SELECT json_build_object('kind', event_type, 'best', max(score), 'all_won', bool_and(won)) FROM events
GROUP BY event_type ORDER BY event_type;

-- case: a subscript is an index or a key
SELECT ('7'::jsonb)[0] AS scalar, ('"a"'::jsonb)[-1] AS string, ('{"0": 1}'::jsonb)[0] AS key, ('[4, 5]'::jsonb)[-1] AS last;
SELECT i, ('[4, 5]'::jsonb)[i] AS item, ('[4, 5]'::jsonb)[i::text] AS by_text FROM generate_series(-3, 2) AS i ORDER BY i;

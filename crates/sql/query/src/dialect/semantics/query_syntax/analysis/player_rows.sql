SELECT {breakdown} AS breakdown, {fields}
FROM (
  SELECT CAST($player_breakdown AS TEXT) AS "~cell", unnest("~rows") AS "~row"
  FROM {players} (
    SELECT player_id, "{aggregate}"(
      CAST(json_build_object('entity_prefixes', $entity_prefixes, {settings}) AS TEXT),
      player_id, event_time, "~tie", CAST($breakdown AS TEXT), CAST($step_name AS TEXT), {marks}
    ) AS "~rows"
    FROM public."~events" AS events
    WHERE (event_time >= $from_time OR $from_time IS NULL) AND (event_time < $to_time OR $to_time IS NULL)
      -- `OR` rejects a condition that is not boolean with the usual message.
      AND $filter AND {relevant}($is_relevant OR false)
    GROUP BY player_id
  ) AS "~timelines" {using}
  WHERE $player_filter
) AS "~unnested"

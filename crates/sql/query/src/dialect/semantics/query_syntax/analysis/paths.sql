SELECT breakdown, "text_array.from_json"(CAST(path_json AS JSON)) AS path, players,
  CAST(players AS FLOAT8) / CAST(sum(players) OVER (PARTITION BY breakdown) AS FLOAT8) AS share
FROM (
  SELECT breakdown, path_json, count(*) AS players
  FROM ({player_rows}) AS "~players"
  GROUP BY breakdown, path_json
) AS "~counted"
ORDER BY breakdown, players DESC, path

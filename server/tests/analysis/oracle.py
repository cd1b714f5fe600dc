"""The analysis functions in plain SQL on DuckDB, written from their manual page with joins and no per-player code.

Each function takes the arguments of its Galoo counterpart as SQL text. The connection has the tables `events`, whose
column `arrival` orders events with equal times, and `players`.
"""

import math
from statistics import NormalDist


def timelines(
    from_time="NULL", to_time="NULL", filter="true", breakdown="NULL", player_filter="true", player_breakdown="NULL"
):
    """Returns the start of a WITH clause. `t` has the selected events, numbered within each player."""
    return f"""WITH selected AS (
        SELECT *, ({breakdown})::text AS event_label FROM events
        WHERE event_time >= coalesce({from_time}::timestamp, '-infinity')
            AND event_time < coalesce({to_time}::timestamp, 'infinity') AND ({filter})
            AND player_id NOT LIKE 'anonymous-%' AND player_id NOT LIKE 'guild:%'
    ), chosen AS (
        SELECT player_id, ({player_breakdown})::text AS cell_label
        FROM (SELECT DISTINCT player_id FROM selected) LEFT JOIN players USING (player_id) WHERE {player_filter}
    ), t AS (
        SELECT *, coalesce(event_label, cell_label) AS label,
            row_number() OVER (PARTITION BY player_id ORDER BY event_time, arrival) AS pos
        FROM selected JOIN chosen USING (player_id)
    )"""


def entries(condition, columns=""):
    """Returns the WITH query `entry`: each player's first event that meets the condition."""
    return f"""entry AS (
        SELECT player_id, label, pos AS entry_pos, event_time AS entry_time {columns} FROM t WHERE {condition}
        QUALIFY pos = min(pos) OVER (PARTITION BY player_id)
    )"""


def funnel(duck, steps, names, within="'100 years'", **common):
    sql = f"""{timelines(**common)},
        a1 AS (SELECT player_id, label, pos AS p1, event_time AS t1, 1 AS depth FROM t WHERE {steps[0]})"""
    for k, step in enumerate(steps[1:], 2):
        sql += f""", a{k} AS (
            SELECT a.* REPLACE (depth + (s.pos IS NOT NULL)::int AS depth), s.pos AS p{k}, s.event_time AS t{k}
            FROM a{k - 1} a LEFT JOIN (SELECT * FROM t WHERE {step}) s
                ON s.player_id = a.player_id AND s.pos > p{k - 1} AND s.event_time <= t1 + {within}::interval
            QUALIFY row_number() OVER (PARTITION BY a.player_id, p1 ORDER BY s.pos) = 1)"""
    sql += f""", best AS (
        SELECT * FROM a{len(steps)} QUALIFY row_number() OVER (PARTITION BY player_id ORDER BY depth DESC, p1) = 1) """
    rows = []
    for k, name in enumerate(names, 1):
        before = max(k - 1, 1)
        total, single = (f"epoch(t{k} - t{start})" if k > 1 else "NULL::double" for start in (1, before))
        rows.append(f"""SELECT label, {k}, {name}, count(t{k}), count(t{k}) / count(*),
            count(t{k}) / greatest(count(t{before}), 1), avg({total}), median({total}), avg({single}), median({single})
            FROM best GROUP BY label""")
    return duck.execute(f"{sql} {' UNION ALL '.join(rows)} ORDER BY 1, 2").fetchall()


def retention(
    duck,
    start_event="true",
    return_event="true",
    period="'day'",
    periods="30",
    time_zone="'UTC'",
    bounded="true",
    **rest,
):
    def truncated(time):
        return f"date_trunc({period}, timezone({time_zone}, timezone('UTC', {time})))::date"

    def start_of(number):
        return f"timezone('UTC', timezone({time_zone}, cohort + ({number}) * ('1 ' || {period})::interval))"

    end = f"least({rest.get('to_time', 'NULL')}::timestamp, timezone('UTC', now()))"
    return duck.execute(f"""{timelines(**rest)}, {entries(start_event)},
        cohorts AS (SELECT *, {truncated("entry_time")} AS cohort FROM entry),
        grid AS (
            SELECT label, cohort, n, EXISTS (
                SELECT 1 FROM t WHERE t.player_id = c.player_id AND pos > entry_pos AND ({return_event})
                    AND event_time >= {start_of("n")} AND (NOT {bounded} OR event_time < {start_of("n + 1")})
            ) AS has_returned
            FROM cohorts c, generate_series(0, {periods}) AS numbers (n))
        SELECT label, cohort, n, count(*), count(*) FILTER (has_returned), avg(has_returned::int),
            {start_of("n + 1")} <= {end}
        FROM grid WHERE {start_of("n")} < {end} GROUP BY label, cohort, n ORDER BY 1, 2, 3""").fetchall()


def paths(duck, start_event, depth="3", step_name="event_type", within="'100 years'", collapse_repeats="false", **rest):
    return duck.execute(f"""{timelines(**rest)}, {entries(start_event)},
        named AS (
            SELECT player_id, pos, ({step_name})::text AS name FROM t JOIN entry USING (player_id)
            WHERE pos > entry_pos AND event_time <= entry_time + {within}::interval AND name IS NOT NULL
            QUALIFY NOT {collapse_repeats} OR name IS DISTINCT FROM lag(name) OVER (PARTITION BY player_id ORDER BY pos)
        ), walked AS (SELECT player_id, list(name ORDER BY pos)[1:{depth}] AS path FROM named GROUP BY player_id)
        SELECT label, coalesce(path, []), count(*), count(*) / sum(count(*)) OVER (PARTITION BY label)
        FROM entry LEFT JOIN walked USING (player_id) GROUP BY 1, 2 ORDER BY 1, 3 DESC, 2""").fetchall()


def chi_square_tail(statistic, degrees):
    """The closed forms for one to three degrees of freedom."""
    odd = math.erfc(math.sqrt(statistic / 2))
    even = math.exp(-statistic / 2)
    return {1: odd, 2: even, 3: odd + math.sqrt(2 * statistic / math.pi) * even}[degrees]


def experiment(
    duck, exposure, variant, variants, metrics, names, weights=None, within="'100 years'", confidence="0.95", **rest
):
    is_exposure = f"({exposure}) AND ({variant}) IN ({', '.join(variants)})"
    prefix = f"""{timelines(**rest)}, {entries(is_exposure, f", ({variant})::text AS assigned")},
        mixed AS (SELECT player_id FROM t WHERE {is_exposure} GROUP BY 1 HAVING count(DISTINCT {variant}) > 1),
        later AS (
            SELECT * FROM t JOIN entry USING (player_id)
            WHERE pos > entry_pos AND event_time <= entry_time + {within}::interval)"""
    variants = duck.execute(f"SELECT {', '.join(f'({value})::text' for value in variants)}").fetchone()
    weights = [float(weight) for weight in weights or [1] * len(variants)]
    critical = NormalDist().inv_cdf((1 + float(confidence)) / 2)
    groups = {}
    for number, (metric, name) in enumerate(zip(metrics, names, strict=True)):
        for label, shown, assigned, *summary in duck.execute(f"""{prefix},
            totals AS (SELECT player_id, ({metric})::double AS total FROM later GROUP BY player_id)
            SELECT label, {name}, assigned, count(*), count(mixed.player_id), avg(coalesce(total, 0)),
                var_samp(coalesce(total, 0))
            FROM entry LEFT JOIN totals USING (player_id) LEFT JOIN mixed USING (player_id) GROUP BY ALL""").fetchall():
            groups.setdefault((label is None, label, number, shown), {})[assigned] = summary

    rows = []
    for (_, label, _, name), group in sorted(groups.items()):
        counts = [group[value][0] if value in group else 0 for value in variants]
        planned = [sum(counts) * weight / sum(weights) for weight in weights]
        statistic = sum((count - plan) ** 2 / plan for count, plan in zip(counts, planned, strict=True))
        ratio_p = chi_square_tail(statistic, len(variants) - 1)
        for value in (value for value in variants if value in group):
            players, mixed, mean, variance = group[value]
            spread = [None] * 3
            if variance is not None:
                margin = critical * math.sqrt(variance / players)
                spread = [math.sqrt(variance), mean - margin, mean + margin]
            is_control = value == variants[0]
            compared = comparison(group[value], None if is_control else group.get(variants[0]), critical)
            rows.append((label, name, value, is_control, players, mixed, mean, *spread, *compared, ratio_p))
    return rows


def comparison(own, control, critical):
    """Returns the difference of the means with its interval, the lift and the p-value."""
    if control is None:
        return [None] * 5
    difference = own[2] - control[2]
    lift = difference / abs(control[2]) if control[2] else None
    if own[3] is None or control[3] is None:
        return [difference, None, None, lift, None]
    error = math.sqrt(own[3] / own[0] + control[3] / control[0])
    p_value = math.erfc(abs(difference) / error / math.sqrt(2)) if error else None
    return [difference, difference - critical * error, difference + critical * error, lift, p_value]

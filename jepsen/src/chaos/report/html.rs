//! Renders a run as one HTML page without scripts or external resources, so that a CI server can show it as an
//! artifact.

use galoo_checkers::{
    Anomaly,
    history::{Operation, Outcome},
};

use super::{Summary, escape, seconds};

/// The number of time intervals in a chart.
const INTERVALS: usize = 120;
/// The size of a chart's plot area, and the number of steps of its vertical axis.
const WIDTH: f64 = 920.0;
const HEIGHT: f64 = 180.0;
const STEPS: i32 = 5;
/// The limits of a counterexample on the page.
const OPERATIONS_SHOWN_MAX: usize = 20;
const CHARACTERS_SHOWN_MAX: usize = 600;

/// A line's name, which is also its CSS class, and its height in each interval in steps of the axis.
type Series = (&'static str, Vec<Option<f64>>);

pub(super) fn render(summary: &Summary, history: &[Operation]) -> String {
    let mut intervals = vec![Vec::new(); INTERVALS];
    let interval_ns = summary.duration_ns / INTERVALS as u64 + 1;
    history.iter().for_each(|operation| intervals[(operation.ended_ns / interval_ns) as usize].push(operation));
    let rounds = summary.rounds.iter().zip(1..).map(|(round, number)| {
        let times =
            [round.began_ns, round.healed_ns, round.unavailable_ns].map(|ns| format!("<td>{:.1} s", seconds(ns)));
        format!("<tr><td>{number}{}<td>{}\n", times.concat(), escape(&round.description))
    });
    format!(
        "<!doctype html>\n<html lang=en><meta charset=utf-8><meta name=viewport content='width=device-width'>\n\
         <title>{title}</title><style>{style}</style>\n<h1 class={verdict}>{title}</h1><p>{counts}<pre>{replay}</pre>\n\
         <h2>Operations per second</h2>{throughput}\n<h2>Latency of successful operations</h2>{latency}\n\
         <h2>Faults</h2><table><tr><th>Round<th>Start<th>Healed<th>Longest gap<th>Description\n{rounds}</table>\n\
         {anomalies}</html>\n",
        title = summary.title(),
        style = include_str!("style.css"),
        verdict = if summary.passed() { "succeeded" } else { "failed" },
        counts = summary.counts(),
        replay = escape(&summary.replay),
        throughput = throughput(summary, &intervals, interval_ns),
        latency = latency(summary, &intervals),
        rounds = rounds.collect::<String>(),
        anomalies = summary.anomalies.iter().map(|found| anomaly(found, history)).collect::<String>(),
    )
}

fn anomaly(anomaly: &Anomaly, history: &[Operation]) -> String {
    let operations = anomaly.operations.iter().take(OPERATIONS_SHOWN_MAX).filter_map(|index| {
        let json: String =
            serde_json::to_string(history.get(*index)?).ok()?.chars().take(CHARACTERS_SHOWN_MAX).collect();
        Some(format!("<pre>history.jsonl:{} {}</pre>", index + 1, escape(&json)))
    });
    format!("<h2 class=failed>{}</h2><p>{}{}\n", anomaly.kind, escape(&anomaly.message), operations.collect::<String>())
}

fn throughput(summary: &Summary, intervals: &[Vec<&Operation>], interval_ns: u64) -> String {
    let rate = |count: usize| count as f64 / seconds(interval_ns);
    let step = round_up(rate(intervals.iter().map(Vec::len).max().unwrap_or_default()) / f64::from(STEPS));
    let outcome = |operation: &Operation| match operation.outcome {
        Outcome::Ok(_) => "succeeded",
        Outcome::Fail(_) => "failed",
        Outcome::Unknown(_) => "unknown",
    };
    let series = ["succeeded", "failed", "unknown"].map(|name| {
        let counts = intervals.iter().map(|ended| ended.iter().filter(|operation| outcome(operation) == name).count());
        (name, counts.map(|count| (count > 0 || name == "succeeded").then(|| rate(count) / step)).collect())
    });
    chart(summary, &series, |tick| (f64::from(tick) * step).to_string())
}

/// Draws quantiles on a logarithmic axis from 0.1 ms to 10 s.
fn latency(summary: &Summary, intervals: &[Vec<&Operation>]) -> String {
    let series = [("p50", 50), ("p99", 99)].map(|(name, percent)| {
        let quantile = |ended: &Vec<&Operation>| {
            let succeeded = ended.iter().filter(|operation| operation.output().is_some());
            let mut latencies: Vec<_> = succeeded.map(|operation| operation.ended_ns - operation.began_ns).collect();
            latencies.sort_unstable();
            Some((seconds(*latencies.get(latencies.len() * percent / 100)?) * 1e4).log10())
        };
        (name, intervals.iter().map(quantile).collect())
    });
    chart(summary, &series, |tick| format!("{} ms", 10_f64.powi(tick - 1)))
}

/// Returns the first of 1, 2, 5, 10, 20 and so on that is at least `value`.
fn round_up(value: f64) -> f64 {
    let power = 10_f64.powf(value.max(1.0).log10().floor());
    [1.0, 2.0, 5.0].into_iter().map(|factor| factor * power).find(|step| *step >= value).unwrap_or(10.0 * power)
}

/// Draws lines over the rounds of faults, which are shaded and numbered.
fn chart(summary: &Summary, series: &[Series], label: impl Fn(i32) -> String) -> String {
    let duration = seconds(summary.duration_ns.max(1));
    let x = |time: f64| time / duration * WIDTH;
    let y = |steps: f64| HEIGHT * (1.0 - (steps / f64::from(STEPS)).clamp(0.0, 1.0));
    let mut svg: String = series.iter().map(|(name, _)| format!("<span class={name}>● {name}</span>")).collect();
    svg += &format!("<svg role=img viewBox='-66 -22 {} {}'>", WIDTH + 86.0, HEIGHT + 46.0);
    for (round, number) in summary.rounds.iter().zip(1..) {
        let (left, width) = (x(seconds(round.began_ns)), x(seconds(round.healed_ns - round.began_ns)));
        let title = escape(&round.description);
        svg += &format!("<rect x='{left:.1}' width='{width:.1}' height='{HEIGHT}'><title>{title}</title></rect>");
        svg += &format!("<text x='{:.1}' y='-6' text-anchor='middle'>{number}</text>", left + width / 2.0);
    }
    for tick in 0..=STEPS {
        let y = y(tick.into());
        svg += &format!("<line x2='{WIDTH}' y1='{y:.1}' y2='{y:.1}'/>");
        svg += &format!("<text x='-6' y='{y:.1}' dy='4' text-anchor='end'>{}</text>", label(tick));
    }
    for time in (0..=10).map(|tick| f64::from(tick) * round_up(duration / 10.0)).filter(|time| *time <= duration) {
        svg += &format!("<text x='{:.1}' y='{HEIGHT}' dy='18' text-anchor='middle'>{time} s</text>", x(time));
    }
    for (name, heights) in series {
        // A missing value interrupts the line. `h0` makes an isolated point visible.
        let points = heights.iter().enumerate().filter_map(|(index, height)| {
            let command = if index > 0 && heights[index - 1].is_some() { 'L' } else { 'M' };
            Some(format!("{command}{:.1} {:.1}h0", (index as f64 + 0.5) / INTERVALS as f64 * WIDTH, y((*height)?)))
        });
        svg += &format!("<path class='{name}' d='{}'/>", points.collect::<String>());
    }
    svg + "</svg>"
}

//! Hides the names of other teams' games and topics in the Prometheus text format.
//!
//! The series stay, under pseudonyms, so that alert rules keep working for a scraper without the monitor role.

use std::fmt::Write;

/// The labels whose values Galoo chooses. Any other label may hold a name, so a new one is hidden by default.
const FIXED_LABELS: [&str; 5] = ["action", "le", "quantile", "rule", "worker"];

/// Splits the text after `{` into its labels, with their values still escaped, and the rest from `}` on.
fn split_labels(mut text: &str) -> Option<(Vec<(&str, &str)>, &str)> {
    let mut labels = Vec::new();
    while !text.starts_with('}') {
        let (name, rest) = text.split_once("=\"")?;
        let mut is_escaped = false;
        let end = rest.find(|letter| {
            let is_end = letter == '"' && !is_escaped;
            is_escaped = letter == '\\' && !is_escaped;
            is_end
        })?;
        labels.push((name, &rest[..end]));
        text = rest[end + 1..].trim_start_matches(',');
    }
    Some((labels, text))
}

/// Replaces the names in every series that has a label for which `is_hidden` returns true.
pub(super) fn redact(
    metrics: &str,
    is_hidden: impl Fn(&str, &str) -> bool,
    pseudonym: impl Fn(&str, &str) -> u64,
) -> String {
    let mut output = String::with_capacity(metrics.len());
    for line in metrics.split_inclusive('\n') {
        let Some((metric, labels)) = line.split_once('{').filter(|_| !line.starts_with('#')) else {
            output.push_str(line);
            continue;
        };
        // A line that cannot be parsed may have a name, so it is left out.
        let Some((labels, rest)) = split_labels(labels) else { continue };
        if !labels.iter().any(|(name, value)| is_hidden(name, value)) {
            output.push_str(line);
            continue;
        }
        output.push_str(metric);
        for (index, (name, value)) in labels.into_iter().enumerate() {
            output.push(if index == 0 { '{' } else { ',' });
            // Writing to a string cannot fail.
            let _ = match FIXED_LABELS.contains(&name) {
                true => write!(output, "{name}=\"{value}\""),
                false => write!(output, "{name}=\"hidden-{}\"", pseudonym(name, value)),
            };
        }
        output.push_str(rest);
    }
    output
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_name_of_a_hidden_series_is_replaced() {
        let metrics = "# HELP a {x}\nup 1\na{game=\"ours\"} 2\nb{game=\"theirs\",rollup=\"r\",le=\"1\"} 3\n\
                       c{consumer_group=\"a\\\"},topic=\\\"ours\\\\\",topic=\"theirs\"} 4\n";
        let expected = "# HELP a {x}\nup 1\na{game=\"ours\"} 2\nb{game=\"hidden-4\",rollup=\"hidden-6\",le=\"1\"} 3\n\
                        c{consumer_group=\"hidden-14\",topic=\"hidden-5\"} 4\n";
        assert_eq!(redact(metrics, |_, value| value == "theirs", |name, _| name.len() as u64), expected);
    }

    #[test]
    fn a_label_that_is_not_known_to_be_fixed_is_hidden() {
        let redacted = redact("a{game=\"g\",event_type=\"raid\",rule=\"type\"} 1", |_, _| true, |_, _| 7);
        assert_eq!(redacted, "a{game=\"hidden-7\",event_type=\"hidden-7\",rule=\"type\"} 1");
    }
}

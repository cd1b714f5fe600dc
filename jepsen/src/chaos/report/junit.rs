//! Renders results as JUnit XML, with one test case for each run.

use super::{Summary, escape, seconds};

/// A run's workload, its nemesis, and its result or the reason that it has none.
pub(in crate::chaos) type Case<'a> = (&'a str, String, Result<&'a Summary, &'a anyhow::Error>);

pub(in crate::chaos) fn render(cases: &[Case<'_>]) -> String {
    let mut failures = 0;
    let mut errors = 0;
    let mut elements = String::new();
    for (workload, nemesis, result) in cases {
        let body = match result {
            Ok(summary) => match summary.anomalies.first() {
                None => format!("<system-out>{}</system-out>", escape(&summary.to_string())),
                Some(first) => {
                    failures += 1;
                    let (message, details) = (escape(&first.message), escape(&summary.to_string()));
                    format!(r#"<failure type="{}" message="{message}">{details}</failure>"#, first.kind)
                }
            },
            Err(error) => {
                errors += 1;
                format!(r#"<error message="{}"/>"#, escape(&format!("{error:#}")))
            }
        };
        let time = result.map_or(0.0, |summary| seconds(summary.duration_ns));
        elements +=
            &format!("<testcase classname=\"{workload}\" name=\"{nemesis}\" time=\"{time:.3}\">{body}</testcase>\n");
    }
    format!(
        "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n\
         <testsuite name=\"galoo-jepsen\" tests=\"{}\" failures=\"{failures}\" errors=\"{errors}\">\n{elements}</testsuite>\n",
        cases.len()
    )
}

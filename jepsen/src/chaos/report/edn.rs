//! Writes a history in Jepsen's format: one EDN map for each invocation and each completion, in the order of time.

use std::{
    collections::HashMap,
    io::{self, Write},
};

use galoo_checkers::history::{Operation, Outcome};
use serde_json::{Value, json};

use crate::chaos::nemesis::Round;

enum Event<'a> {
    Invoke(&'a Operation),
    Complete(&'a Operation),
    Nemesis(&'static str, &'a Round),
}

pub(super) fn write(mut to: impl Write, history: &[Operation], rounds: &[Round]) -> io::Result<()> {
    let mut events = Vec::new();
    for operation in history {
        events
            .extend([(operation.began_ns, Event::Invoke(operation)), (operation.ended_ns, Event::Complete(operation))]);
    }
    for round in rounds {
        events.extend([
            (round.began_ns, Event::Nemesis("start", round)),
            (round.healed_ns, Event::Nemesis("stop", round)),
        ]);
    }
    events.sort_by_key(|(time, _)| *time);
    // In Jepsen, a process ends with an unknown outcome, and its client continues under a new number.
    let clients = history.iter().map(|operation| operation.process + 1).max().unwrap_or_default();
    let mut numbers = HashMap::new();
    for (index, (time, event)) in events.into_iter().enumerate() {
        write!(to, "{{:index {index}, :time {time}, ")?;
        let (operation, kind, value, extra) = match event {
            Event::Nemesis(f, round) => {
                writeln!(to, ":type :info, :process :nemesis, :f :{f}, :value {}}}", json!(round.description))?;
                continue;
            }
            Event::Invoke(operation) => (operation, "invoke", &operation.input, String::new()),
            Event::Complete(operation) => match &operation.outcome {
                Outcome::Ok(output) => (operation, "ok", output, format!(", :input {}", edn(&operation.input))),
                Outcome::Fail(error) => (operation, "fail", &operation.input, format!(", :error {}", json!(error))),
                Outcome::Unknown(error) => (operation, "info", &operation.input, format!(", :error {}", json!(error))),
            },
        };
        let process = numbers.entry(operation.process).or_insert(operation.process);
        writeln!(to, ":type :{kind}, :process {process}, :f :{}, :value {}{extra}}}", operation.f, edn(value))?;
        if kind == "info" {
            *process += clients;
        }
    }
    to.flush()
}

fn edn(value: &Value) -> String {
    let entry = |(key, value): (&String, &Value)| {
        let is_keyword = !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphabetic() || byte == b'_');
        if is_keyword { format!(":{key} {}", edn(value)) } else { format!("{} {}", json!(key), edn(value)) }
    };
    match value {
        Value::Null => "nil".to_owned(),
        Value::Array(items) => format!("[{}]", items.iter().map(edn).collect::<Vec<_>>().join(" ")),
        Value::Object(entries) => format!("{{{}}}", entries.iter().map(entry).collect::<Vec<_>>().join(", ")),
        Value::Bool(_) | Value::Number(_) | Value::String(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_gets_a_new_process_number_after_an_unknown_outcome() {
        let read = |began_ns, outcome| Operation {
            process: 1,
            f: "read".into(),
            input: json!({"key": 7}),
            began_ns,
            ended_ns: began_ns + 1,
            outcome,
        };
        let history = [read(0, Outcome::Unknown("\"late\"".into())), read(2, Outcome::Ok(json!({"a b": [1, null]})))];
        let mut text = Vec::new();
        write(&mut text, &history, &[]).unwrap();
        let expected = [
            r#"{:index 0, :time 0, :type :invoke, :process 1, :f :read, :value {:key 7}}"#,
            r#"{:index 1, :time 1, :type :info, :process 1, :f :read, :value {:key 7}, :error "\"late\""}"#,
            r#"{:index 2, :time 2, :type :invoke, :process 3, :f :read, :value {:key 7}}"#,
            r#"{:index 3, :time 3, :type :ok, :process 3, :f :read, :value {"a b" [1 nil]}, :input {:key 7}}"#,
        ];
        assert_eq!(String::from_utf8(text).unwrap().lines().collect::<Vec<_>>(), expected);
    }
}

//! Compares the register checker with Porcupine, an independent linearizability checker.

mod model;

use std::{fs, path::Path, process::Command};

use galoo_checkers::registers;
use proptest::{
    strategy::{Strategy, ValueTree},
    test_runner::TestRunner,
};

const HISTORIES: usize = 1_000;

#[test]
#[ignore = "full tier: builds a Go program"]
fn porcupine_gives_the_same_verdicts() {
    let directory = Path::new(env!("CARGO_TARGET_TMPDIR")).join("porcupine");
    fs::create_dir_all(&directory).unwrap();
    let mut porcupine = Command::new("go");
    porcupine.args(["run", "."]).current_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../porcupine")).env("GOWORK", "off");
    let (mut runner, mut expected) = (TestRunner::deterministic(), Vec::new());
    for number in 0..HISTORIES {
        let plans = model::plans(40, number % 2 == 1).new_tree(&mut runner).unwrap().current();
        let history = model::REGISTERS.history(&plans);
        let path = directory.join(format!("{number}.jsonl"));
        let lines: Vec<_> = history.iter().map(|operation| serde_json::to_string(operation).unwrap()).collect();
        fs::write(&path, lines.join("\n")).unwrap();
        let verdict = registers::check(&history).first().map_or("linearizable", |anomaly| anomaly.kind);
        expected.push(format!("{verdict} {}", path.display()));
        porcupine.arg(path);
    }
    assert!(expected.iter().filter(|line| line.starts_with("not-linearizable")).count() > HISTORIES / 4);
    let output = porcupine.output().expect("Go is installed");
    let verdicts = String::from_utf8(output.stdout).unwrap();
    assert_eq!(verdicts.lines().count(), HISTORIES, "{}", String::from_utf8_lossy(&output.stderr));
    for (verdict, expected) in verdicts.lines().zip(expected) {
        assert_eq!(verdict, expected);
    }
    fs::remove_dir_all(directory).unwrap();
}

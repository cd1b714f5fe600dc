//! Runs the SDKs against real clusters, using the scripts in `sdk/conformance`.
//!
//! Each script starts its own nodes, which end with it. `sdk/conformance/README.md` describes the checks. The
//! module `released` runs the programs of the last release in the same way.

use std::{env, path::Path, time::Duration};

use galoo_harness::tier;
use tokio::process::Command;

use crate::{
    clients::{python_that_can, skip_without},
    support,
};

const SDKS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../sdk");
const GALOO: &str = env!("CARGO_BIN_EXE_galoo");

/// Runs a script that must succeed and prints its output. The time limit is below nextest's.
fn run(command: Command) {
    let output = support::output(command, Duration::from_secs(tier::pick(540, 3300)));
    let (stdout, stderr) = (String::from_utf8_lossy(&output.stdout), String::from_utf8_lossy(&output.stderr));
    assert!(output.status.success(), "{stdout}{stderr}");
    eprint!("{stdout}");
}

/// Runs one test of `sdk/conformance/run.py`.
fn run_suite(test: &str, arguments: &[&str]) {
    let Some(python) = python_that_can(test, "import hatchling, httpx") else { return };
    let mut command = Command::new(&python);
    command.arg(format!("{SDKS}/conformance/run.py")).arg(GALOO).args(arguments).env("GALOO_PYTHON", &python);
    run(command);
}

/// Returns whether `program` is on the path, and otherwise reports that `test` is skipped.
fn is_installed(test: &str, program: &str) -> bool {
    let path = env::var_os("PATH").unwrap_or_default();
    let is_found = env::split_paths(&path).any(|directory| directory.join(program).is_file());
    if !is_found {
        skip_without(test, program, "PATH");
    }
    is_found
}

/// Runs the suite of game clients for one client. The suite reads the console in Chromium.
fn run_game_suite(test: &str, client: &str) {
    if is_installed(test, "chromium") {
        let mut command = Command::new("python3");
        command.arg(format!("{SDKS}/conformance/game_clients.py")).args([GALOO, client]);
        run(command);
    }
}

#[test]
fn every_sdk_conforms_across_a_leader_kill() {
    let example = Path::new(GALOO).with_file_name("examples").join("conformance_driver");
    // The full tier builds the Rust driver from the packaged crate instead.
    let rust = tier::pick(format!("rust={}", example.display()), "rust".to_owned());
    assert!(
        rust == "rust" || example.is_file(),
        "missing {}: run `cargo build --workspace --examples`",
        example.display()
    );

    let mut arguments = vec!["conformance", "--kills", tier::pick("1", "3"), "python", rust.as_str()];
    arguments.extend(tier::pick(None, Some("python-async")));
    for (sdk, program) in tier::pick(vec![], vec![("typescript", "npm"), ("go", "go")]) {
        if is_installed(&format!("the {sdk} part of every_sdk_conforms_across_a_leader_kill"), program) {
            arguments.push(sdk);
        }
    }
    run_suite("every_sdk_conforms_across_a_leader_kill", &arguments);
}

#[test]
#[ignore = "full tier: needs the .NET SDK"]
fn the_csharp_sdk_passes_its_linters_and_tests() {
    if is_installed("the_csharp_sdk_passes_its_linters_and_tests", "dotnet") {
        let mut command = Command::new(format!("{SDKS}/csharp/check"));
        command.arg(GALOO);
        run(command);
    }
}

#[test]
#[ignore = "full tier: needs the .NET SDK"]
fn the_csharp_sdk_conforms_across_a_leader_kill() {
    if is_installed("the_csharp_sdk_conforms_across_a_leader_kill", "dotnet") {
        run_suite("the_csharp_sdk_conforms_across_a_leader_kill", &["conformance", "--kills", "3", "csharp"]);
    }
}

#[test]
#[ignore = "full tier: needs the .NET SDK"]
fn the_csharp_game_client_conforms() {
    if is_installed("the_csharp_game_client_conforms", "dotnet") {
        run_game_suite("the_csharp_game_client_conforms", "csharp");
    }
}

#[test]
#[ignore = "full tier: needs clang-tidy and MinGW"]
fn the_cpp_sdk_passes_its_linters_and_tests() {
    if env::var_os("GALOO_CPP_TOOLS").is_some_and(|tools| Path::new(&tools).join("clang-tidy").is_file()) {
        run(Command::new(format!("{SDKS}/cpp/check")));
    } else {
        skip_without("the_cpp_sdk_passes_its_linters_and_tests", "clang-tidy", "GALOO_CPP_TOOLS");
    }
}

#[test]
#[ignore = "full tier: compiles the C++ SDK"]
fn the_cpp_package_installs_and_conforms() {
    let programs = ["cmake", "ninja", "chromium"];
    if programs.iter().all(|program| is_installed("the_cpp_package_installs_and_conforms", program)) {
        let mut command = Command::new(format!("{SDKS}/cpp/conformance"));
        command.arg(GALOO);
        run(command);
    }
}

#[test]
#[ignore = "full tier: slow"]
fn the_trade_scenario_gives_the_expected_results() {
    run_suite("the_trade_scenario_gives_the_expected_results", &["trade", "--trades", tier::pick("400", "10000")]);
}

#[test]
fn trades_conserve_gold_and_items_under_faults() {
    let seed = tier::seed(1).to_string();
    let arguments = ["chaos", "--seconds", tier::pick("12", "120"), "--seed", seed.as_str()];
    run_suite("trades_conserve_gold_and_items_under_faults", &arguments);
}

#[test]
#[ignore = "full tier: starts Chromium over 100 times"]
fn the_game_client_conforms_in_chromium() {
    if is_installed("the_game_client_conforms_in_chromium", "npm") {
        run_game_suite("the_game_client_conforms_in_chromium", "typescript");
    }
}

#[test]
#[ignore = "full tier: slow"]
fn a_page_in_chromium_sends_events() {
    if ["npm", "chromium"].iter().all(|program| is_installed("a_page_in_chromium_sends_events", program)) {
        let mut command = Command::new(format!("{SDKS}/typescript/browser-test"));
        command.arg(GALOO);
        run(command);
    }
}

#[test]
#[ignore = "full tier: needs Godot"]
fn the_godot_add_on_passes_its_checks_and_conforms() {
    if !env::var_os("GALOO_GODOT").is_some_and(|godot| Path::new(&godot).is_file()) {
        return skip_without("the_godot_add_on_passes_its_checks_and_conforms", "godot", "GALOO_GODOT");
    }
    run(Command::new(format!("{SDKS}/godot/check")));

    let mut own_tests = Command::new(format!("{SDKS}/godot/test"));
    own_tests.arg(GALOO);
    run(own_tests);

    run_game_suite("the_godot_add_on_passes_its_checks_and_conforms", "godot");
}

/// Runs the last release's conformance programs and README examples with the SDKs of this checkout.
///
/// `tools/release/sdk_programs.py` describes how. The gate type-checks the Rust programs in `compat`.
mod released {
    use super::*;

    /// Runs shell commands in a copy of the checkout that has the last release's programs.
    fn run_released(test: &str, programs: &[&str], commands: &[&str]) {
        let Some(python) = python_that_can(test, "import hatchling, httpx, mypy") else { return };
        if programs.iter().all(|program| is_installed(test, program)) {
            let mut command = Command::new(python);
            command.arg(format!("{SDKS}/../tools/release/sdk_programs.py")).arg(GALOO).args(commands);
            run(command);
        }
    }

    /// Returns the command that builds the drivers of `sdks` and runs the scenarios of backends.
    fn backends(sdks: &str) -> String {
        format!(r#""$GALOO_PYTHON" sdk/conformance/run.py "$GALOO" conformance --kills {} {sdks}"#, tier::pick(0, 1))
    }

    /// Returns the command that runs the scenarios of game clients, without the week that is read in the console.
    fn game_client(client: &str) -> String {
        let scenarios = "-k game_scenarios -k game_metrics -k game_browser";
        format!(r#"python3 sdk/conformance/game_clients.py "$GALOO" {client} {scenarios}"#)
    }

    #[test]
    fn python_typescript_and_go_programs_work() {
        let test = "python_typescript_and_go_programs_work";
        let mut sdks = tier::pick(vec!["python"], vec!["python", "python-async"]);
        for (sdk, program) in [("typescript", "npm"), ("go", "go")] {
            if is_installed(&format!("the {sdk} part of {test}"), program) {
                sdks.push(sdk);
            }
        }
        // The other languages check their examples when they build the driver.
        let examples = r#"MYPYPATH=sdk/python/src "$GALOO_PYTHON" -m mypy sdk/python/conformance/readme.py"#;
        run_released(test, &[], &[examples, &backends(&sdks.join(" "))]);
    }

    #[test]
    #[ignore = "full tier: builds the packaged crate"]
    fn rust_programs_work() {
        run_released("rust_programs_work", &[], &[&backends("rust")]);
    }

    #[test]
    #[ignore = "full tier: starts Chromium many times"]
    fn browser_programs_work() {
        run_released("browser_programs_work", &["npm", "chromium"], &[&game_client("typescript")]);
    }

    #[test]
    #[ignore = "full tier: needs the .NET SDK"]
    fn csharp_programs_work() {
        run_released("csharp_programs_work", &["dotnet", "chromium"], &[&backends("csharp"), &game_client("csharp")]);
    }

    #[test]
    #[ignore = "full tier: compiles the C++ SDK"]
    fn cpp_programs_work() {
        let against_node = r#"python3 sdk/cpp/tests/against_node.py "$GALOO" built"#;
        // The released program loads Debian's CMake file of JsonCpp, which CMake 4 refuses without this variable.
        let build = "CMAKE_POLICY_VERSION_MINIMUM=3.5 sdk/cpp/game-driver built";
        let commands: [&str; 3] = [build, &game_client("cpp=built"), against_node];
        run_released("cpp_programs_work", &["cmake", "ninja", "chromium"], &commands);
    }

    #[test]
    #[ignore = "full tier: needs Godot"]
    fn godot_programs_work() {
        if !env::var_os("GALOO_GODOT").is_some_and(|godot| Path::new(&godot).is_file()) {
            return skip_without("godot_programs_work", "godot", "GALOO_GODOT");
        }
        run_released("godot_programs_work", &["chromium"], &[r#"sdk/godot/test "$GALOO""#, &game_client("godot")]);
    }
}

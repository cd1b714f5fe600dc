//! The dependency rules of the workspace, as ARCHITECTURE.md states them.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::Command,
};

use serde_json::Value;

/// Each crate, and the workspace crates that it may depend on outside its tests. Names omit `galoo-`.
const EDGES: &[(&str, &str)] = &[
    ("auth", ""),
    ("consensus", ""),
    ("lake", ""),
    ("objects", ""),
    ("pgtypes", ""),
    ("proto", ""),
    ("records", ""),
    ("tokens", ""),
    ("client", "proto"),
    ("import", "proto"),
    ("storage", "pgtypes proto records"),
    ("cluster", "consensus proto storage"),
    ("query", "pgtypes proto storage tokens"),
    ("node", "auth cluster consensus objects proto storage"),
    ("pipes", "import node proto records storage"),
    ("operations", "auth node pipes proto"),
    ("backup", "cluster consensus node objects pipes proto storage"),
    ("kafka", "auth node proto records"),
    ("redis", "auth node proto"),
    ("sql", "auth cluster import lake node objects operations pgtypes pipes proto query storage tokens"),
    ("grpc", "auth node operations proto"),
    ("http", "auth node operations proto records"),
    ("flight", "auth node proto query sql"),
    ("postgres", "auth pgtypes sql"),
    ("cli", "auth client cluster harness import proto tokens workload"),
    (
        "server",
        "auth backup cli cluster consensus flight grpc http kafka node pipes postgres proto query redis sql storage workspace-hack",
    ),
    ("checkers", ""),
    ("chaos-workloads", "checkers client proto records workload"),
    ("jepsen", "chaos-workloads checkers client cluster consensus harness proto storage workload"),
    ("bench", "cli client cluster proto storage"),
    ("fuzz", "auth consensus http import kafka node proto records redis storage"),
    ("harness", ""),
    ("workload", "proto"),
    ("workspace-hack", ""),
];

/// The only crates that may depend on DataFusion, directly or not. An edit elsewhere is tested without linking it.
const DATAFUSION_USERS: [&str; 5] = ["flight", "postgres", "query", "server", "sql"];

fn cargo(arguments: &[&str]) -> String {
    let mut command = Command::new(env!("CARGO"));
    let output =
        command.args(arguments).arg("--frozen").current_dir(env!("CARGO_MANIFEST_DIR")).output().expect("runs");
    assert!(output.status.success(), "cargo {arguments:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).expect("UTF-8")
}

/// Returns each workspace crate with the package names of its normal and build dependencies.
fn dependencies() -> BTreeMap<String, BTreeSet<String>> {
    let metadata: Value =
        serde_json::from_str(&cargo(&["metadata", "--format-version", "1", "--no-deps"])).expect("JSON");
    let name = |package: &Value| package["name"].as_str().expect("a name").to_owned();
    let packages = metadata["packages"].as_array().expect("packages").iter().map(|package| {
        let all = package["dependencies"].as_array().expect("dependencies").iter();
        let short_name = name(package).trim_start_matches("galoo-").to_owned();
        (short_name, all.filter(|dependency| dependency["kind"] != "dev").map(name).collect())
    });
    packages.collect()
}

/// Returns the third-party packages that the tests of `selection` link, each with its features.
fn compiled(selection: &[&str]) -> BTreeSet<String> {
    let tree = cargo(
        &[&["tree", "--edges", "no-build,no-proc-macro", "--prefix", "none", "--format", "{p} [{f}]"], selection]
            .concat(),
    );
    let packages = tree.lines().filter(|line| !line.is_empty() && !line.starts_with("galoo-"));
    packages.map(|line| line.trim_end_matches(" (*)").to_owned()).collect()
}

#[test]
fn crates_depend_only_on_the_layers_below_them() {
    for (name, dependencies) in dependencies() {
        let (_, allowed) =
            EDGES.iter().find(|(listed, _)| *listed == name).unwrap_or_else(|| panic!("add {name} to EDGES"));
        for dependency in dependencies.iter().filter_map(|dependency| dependency.strip_prefix("galoo-")) {
            assert!(allowed.split(' ').any(|allowed| allowed == dependency), "{name} must not depend on {dependency}");
        }
    }
}

#[test]
fn only_the_sql_crates_depend_on_datafusion() {
    let is_user = |name: &str| DATAFUSION_USERS.contains(&name);
    for (name, dependencies) in dependencies().into_iter().filter(|(name, _)| !is_user(name)) {
        for dependency in dependencies {
            let brings_it = dependency.starts_with("datafusion") || is_user(dependency.trim_start_matches("galoo-"));
            assert!(!brings_it, "{name} depends on DataFusion through {dependency}");
        }
    }
}

#[test]
#[ignore = "full tier: slow"]
fn testing_one_crate_reuses_the_dependencies_of_the_workspace() {
    let workspace = compiled(&["--workspace"]);
    for name in dependencies().into_keys() {
        let alone = compiled(&["--package", &format!("galoo-{name}")]);
        let rebuilt: Vec<_> = alone.difference(&workspace).collect();
        assert!(
            rebuilt.is_empty(),
            "{name} alone needs other features; see tools/workspace-hack/src/lib.rs: {rebuilt:#?}"
        );
    }
}

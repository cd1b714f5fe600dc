//! The HTTP API, the Kafka APIs, the Redis commands and the SDKs keep their released items.
//!
//! `tools/release/interfaces.py` lists each interface with the recorder's code and compares it with the recordings.

use std::env;

use crate::{clients::skip_without, scripts::run_script};

const IMPORTS: &str = "import tomllib, gdtoolkit, tree_sitter, tree_sitter_c_sharp, tree_sitter_cpp";

fn check(interface: &str) {
    run_script("../../tools/release/interfaces.py", IMPORTS, &[interface]);
}

/// Checks an SDK whose items `program` lists, or reports that the check is skipped.
fn check_with(program: &str, interface: &str) {
    let path = env::var_os("PATH").unwrap_or_default();
    if env::split_paths(&path).any(|directory| directory.join(program).is_file()) {
        check(interface);
    } else {
        skip_without(&format!("the compatibility check of {interface}"), program, "PATH");
    }
}

#[test]
fn released_http_requests_and_responses_are_unchanged() {
    check("openapi");
}

#[test]
fn released_kafka_api_versions_are_supported() {
    check("kafka");
}

#[test]
fn released_kinesis_responses_are_unchanged() {
    check("kinesis");
}

#[test]
fn released_redis_commands_are_supported() {
    check("redis");
}

#[test]
fn released_items_of_the_python_sdk_are_unchanged() {
    check("sdk-python");
}

#[test]
fn released_items_of_the_typescript_sdk_are_unchanged() {
    check_with("npm", "sdk-typescript");
}

#[test]
fn released_items_of_the_go_sdk_are_unchanged() {
    check_with("go", "sdk-go");
}

#[test]
fn released_items_of_the_csharp_sdk_are_unchanged() {
    check("sdk-csharp");
}

#[test]
fn released_items_of_the_cpp_sdk_are_unchanged() {
    check("sdk-cpp");
}

#[test]
fn released_items_of_the_godot_add_on_are_unchanged() {
    check("sdk-godot");
}

#[test]
#[ignore = "full tier: slow"]
fn removals_fail_and_additions_pass() {
    run_script("../../tools/release/test_interfaces.py", IMPORTS, &[]);
}

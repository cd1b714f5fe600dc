//! The client commands with TLS, each kind of credentials, roles and rate limits.

use crate::scripts::run_script;

#[test]
#[ignore = "full tier: slow"]
fn the_client_commands_work_on_a_secure_cluster() {
    run_script("cli/secure.py", "import json", &[]);
}

//! Tests of schemas, `RENAME`, `CASCADE`, comments and view definitions. The script starts its own nodes.

use crate::scripts::run_script;

#[test]
fn the_statements_of_dbt_behave_as_in_postgresql() {
    run_script("schemas/run.py", "import httpx, psycopg", &["statements"]);
}

#[test]
#[ignore = "full tier: a dead node and a restore"]
fn schemas_and_renames_survive_a_dead_node_and_a_restore() {
    run_script("schemas/run.py", "import httpx, psycopg", &["faults"]);
}

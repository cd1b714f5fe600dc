//! The scenario in `tests/lifecycle`, which guards the guarantees of all features together. It starts its own nodes.

use crate::scripts::run_script;

#[test]
fn every_feature_survives_a_split_a_kill_an_erasure_and_a_restore() {
    run_script("lifecycle/run.py", "import httpx, kafka", &[]);
}

//! Runs `galoo recover` on the survivors of real clusters.

use crate::scripts::run_script;

#[test]
#[ignore = "full tier: slow"]
fn one_survivor_of_three_is_recovered() {
    run_script("recovery/survivors.py", "", &["one_of_three"]);
}

#[test]
#[ignore = "full tier: starts five nodes and then three"]
fn two_survivors_of_five_are_combined_and_lost_ranges_are_reported() {
    run_script("recovery/survivors.py", "", &["two_of_five"]);
}

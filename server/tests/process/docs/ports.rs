//! Replaces the ports that the documentation uses with free ones.
//!
//! These are the default ports 7400, 5433 and 7480, Kafka's 9092, Redis's 6379, and the ports 17400 to 17699 of cluster
//! examples. The latter are replaced in aligned groups of ten, so that a shell word such as `1740$i` keeps working.

use std::collections::BTreeMap;

use galoo_harness::free_addresses;

/// The replacements of one page. A documented port always gets the same replacement.
#[derive(Default)]
pub struct Ports {
    /// The keys are default ports, and cluster ports without their last digit.
    replacements: BTreeMap<String, u16>,
}

impl Ports {
    /// Returns `text` with every documented port replaced.
    pub fn replace(&mut self, text: &str) -> String {
        let mut replaced = String::new();
        let mut rest = text;
        while let Some(start) = rest.find(|character: char| character.is_ascii_digit()) {
            let (before, tail) = rest.split_at(start);
            let (digits, after) = tail.split_at(tail.bytes().take_while(u8::is_ascii_digit).count());
            let is_cluster_port = matches!(digits.get(..3), Some("174" | "175" | "176"))
                && digits.len() + usize::from(after.starts_with('$')) == 5;
            replaced.push_str(before);
            if matches!(digits, "7400" | "5433" | "7480" | "9092" | "6379") {
                let port = self.replacements.entry(digits.to_owned()).or_insert_with(free_port);
                replaced.push_str(&port.to_string());
            } else if is_cluster_port {
                let (group, last_digit) = digits.split_at(4);
                let group = self.replacements.entry(group.to_owned()).or_insert_with(free_group);
                replaced.push_str(&format!("{group}{last_digit}"));
            } else {
                replaced.push_str(digits);
            }
            rest = after;
        }
        replaced.push_str(rest);
        replaced
    }
}

/// Reserves a loopback port.
pub fn free_port() -> u16 {
    free_addresses(1).expect("a free port")[0].port()
}

/// Reserves ten ports that differ only in their last digit, and returns their common digits.
fn free_group() -> u16 {
    let mut reserved = BTreeMap::<u16, usize>::new();
    loop {
        // One call returns consecutive ports where possible, even while other threads reserve ports.
        for address in free_addresses(10).expect("free ports") {
            let group = address.port() / 10;
            let count = reserved.entry(group).or_default();
            *count += 1;
            if *count == 10 {
                return group;
            }
        }
    }
}

#[test]
fn only_documented_ports_are_replaced() {
    let mut ports = Ports::default();
    let replaced = ports.replace("a:7400 17401,1740$i 1740 74000 174011");
    let (port, group) = (ports.replacements["7400"], ports.replacements["1740"]);
    assert_eq!(replaced, format!("a:{port} {group}1,{group}$i 1740 74000 174011"));
    assert_eq!(ports.replace("7400"), port.to_string());
}

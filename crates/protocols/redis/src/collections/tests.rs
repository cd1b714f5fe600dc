//! Tests of the limits and the guarantees that the comparison with a real Redis does not reach.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::{reply::Reply, store::Context};

fn add_members(context: &mut Context, numbers: std::ops::Range<u32>) {
    let words = ["SADD", "s"].map(String::from).into_iter().chain(numbers.map(|number| format!("member:{number}")));
    assert!(matches!(context.call(&words.collect::<Vec<_>>()), Reply::Integer(_)));
}

fn bulks(reply: &Reply) -> Vec<Bytes> {
    match reply {
        Reply::Bulk(value) => vec![value.clone()],
        Reply::Array(items) => items.iter().flat_map(bulks).collect(),
        other => panic!("{other:?}"),
    }
}

#[track_caller]
fn assert_error(reply: Reply, part: &str) {
    assert!(matches!(&reply, Reply::Error(text) if text.contains(part)), "{reply:?}");
}

#[test]
fn a_scan_returns_each_lasting_member_once_while_others_come_and_go() {
    let mut context = Context::empty();
    add_members(&mut context, 0..1000);
    let (mut cursor, mut calls, mut seen) = (Bytes::from("0"), 0, BTreeMap::new());
    while calls == 0 || cursor != "0" {
        let mut page = bulks(&context.call(&[&b"SSCAN"[..], b"s", &cursor]));
        cursor = page.remove(0);
        page.into_iter().for_each(|member| *seen.entry(member).or_insert(0) += 1);
        calls += 1;
        add_members(&mut context, 1000 * calls..1000 * calls + 300);
        context.call(&["SREM", "s", &format!("member:{}", 1000 * calls)]);
    }
    assert!((2..=16).contains(&calls), "{calls}");
    assert!((0..1000).all(|number| seen.get(format!("member:{number}").as_bytes()) == Some(&1)));
    assert_eq!(bulks(&context.call(&["SSCAN", "s", "18446744073709551615", "COUNT", "9223372036854775807"])), ["0"]);
}

#[test]
fn random_members_are_equally_likely() {
    let mut context = Context::empty();
    context.call(&["SADD", "s", "a", "b", "zzz"]);
    context.call(&["ZADD", "z", "1", "a", "2", "b", "900", "zzz"]);
    for (command, key) in [("SRANDMEMBER", "s"), ("ZRANDMEMBER", "z")] {
        let mut chosen = bulks(&context.call(&[command, key, "-1500"]));
        (0..1500).for_each(|_| chosen.extend(bulks(&context.call(&[command, key]))));
        for member in ["a", "b", "zzz"] {
            // The bounds are more than seven standard deviations from the mean.
            assert!((800..1200).contains(&chosen.iter().filter(|other| *other == member).count()));
        }
        assert_error(context.call(&[command, key, "-9223372036854775807"]), "limit of -1000000");
    }
}

#[test]
fn sorted_set_members_have_a_size_limit() {
    let mut context = Context::empty();
    for last in 0..12 {
        let member = [vec![0; 65_535], vec![last]].concat();
        assert_eq!(context.call(&[&b"ZADD"[..], b"z", b"0", &member]), Reply::Integer(1));
    }
    assert_error(context.call(&["ZADD", "z", "0", "small", "0", &"m".repeat(65_537)]), "limit of 65536 bytes");
    assert_eq!(context.call(&["ZLEXCOUNT", "z", "[", "[z"]), Reply::Integer(12));
}

#[test]
fn repeating_a_key_cannot_make_a_union_unbounded() {
    let mut context = Context::empty();
    context.call(&["SADD", "s", &"m".repeat(500_000)]);
    assert_error(context.call(&[vec!["SUNION"], vec!["s"; 300]].concat()), "limit of 128 MiB");
}

#[test]
fn ranges_by_member_ignore_the_scores_that_a_set_once_had() {
    let mut context = Context::empty();
    let members: Vec<_> = (0..500).map(|number| format!("{number:03}")).collect();
    for (score, member) in members.iter().map(|member| (&**member, member)).chain(members.iter().map(|m| ("250", m))) {
        context.call(&["ZADD", "z", score, member]);
    }
    for (rank, member) in members.iter().enumerate() {
        assert_eq!(context.call(&["ZLEXCOUNT", "z", "-", &format!("({member}")]), Reply::count(rank));
    }
}

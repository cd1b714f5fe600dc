//! Selects a group's assignment protocol, and reads the topics from a consumer's subscription.

use std::collections::BTreeSet;

use super::format::Profile;

/// The protocol type of consumers. The metadata of other types, such as `connect`, is opaque.
pub(super) const CONSUMER: &str = "consumer";

/// Returns the protocol that most members prefer among those that all support. The first member breaks ties.
pub(super) fn select<'a>(members: &[&'a Profile]) -> Option<&'a str> {
    let names = |member: &'a Profile| member.protocols.iter().map(|protocol| protocol.name.as_str());
    let is_common = |name: &&str| members.iter().all(|member| member.metadata(name).is_some());
    let common: Vec<&str> = names(members.first()?).filter(is_common).collect();
    let votes: Vec<&str> = members.iter().filter_map(|member| names(member).find(|n| common.contains(n))).collect();
    common.into_iter().rev().max_by_key(|name| votes.iter().filter(|vote| *vote == name).count())
}

/// Returns the topics that a consumer subscribes to, or `None` if its metadata is malformed.
///
/// Every version of a subscription starts with a 16-bit version and an array of topic names.
pub(super) fn subscription(member: &Profile) -> Option<BTreeSet<&[u8]>> {
    let mut topics = BTreeSet::new();
    for protocol in &member.protocols {
        let (count, mut rest) = protocol.metadata.get(2..)?.split_first_chunk()?;
        for _ in 0..u32::from_be_bytes(*count) {
            let (length, tail) = rest.split_first_chunk()?;
            let (topic, tail) = tail.split_at_checked(u16::from_be_bytes(*length).into())?;
            topics.insert(topic);
            rest = tail;
        }
    }
    Some(topics)
}

#[cfg(test)]
mod tests {
    use super::{super::format::Protocol, *};

    fn member(names: &str, metadata: &'static [u8]) -> Profile {
        let protocols = names.chars().map(|name| Protocol { name: name.into(), metadata: metadata.into() }).collect();
        Profile { protocols, ..Profile::default() }
    }

    #[test]
    fn members_vote_among_common_protocols() {
        for (preferences, expected) in [
            (&["ab"][..], Some("a")),
            (&["ab", "ba"], Some("a")),
            (&["ab", "ba", "ba"], Some("b")),
            (&["ab", "ab", "cb"], Some("b")),
            (&["a", "b"], None),
            (&[], None),
        ] {
            let members: Vec<_> = preferences.iter().map(|names| member(names, b"")).collect();
            assert_eq!(select(&members.iter().collect::<Vec<_>>()), expected, "{preferences:?}");
        }
    }

    #[test]
    fn subscriptions_are_read_within_their_bytes() {
        let two = member("a", b"\0\x03\0\0\0\x02\0\x01t\0\x02uv and later fields");
        assert_eq!(subscription(&two), Some(BTreeSet::from([&b"t"[..], b"uv"])));
        for malformed in [&b""[..], b"\0\0\0", b"\0\0\xff\xff\xff\xff\0\0", b"\0\0\0\0\0\x01\0\x05t"] {
            assert_eq!(subscription(&member("a", malformed)), None);
        }
    }
}

//! Judges a cluster's placement: which single node or zone it depends on, and whether its live nodes allow better.

use std::collections::{BTreeMap, BTreeSet};

use galoo_proto::{
    NodeId,
    admin::{PlacementHealth, StatusResponse},
    meta::NodeState,
};

use super::spread::{REPLICAS_DEFAULT, survives_zone_loss};
use crate::{META_GROUP, health::Working};

/// The weaknesses of the meta group, or of one game's shards. Each field counts groups or shards.
#[derive(Default)]
struct Exposure {
    incomplete: usize,
    to_a_node: usize,
    to_a_zone: usize,
}

/// Assesses a status that includes the reports of all nodes.
pub fn assess(status: &StatusResponse) -> PlacementHealth {
    let reachable = status.nodes.iter().filter(|node| node.reachable && node.state() != NodeState::NodeRemoved);
    let zones: BTreeMap<u64, &str> = reachable.clone().map(|node| (node.id, node.zone.as_str())).collect();
    let usable = reachable.filter(|node| node.state() == NodeState::NodeActive);
    let has_spare_nodes = usable.clone().count() >= REPLICAS_DEFAULT;
    let has_spare_zones = usable.map(|node| &node.zone).collect::<BTreeSet<_>>().len() >= REPLICAS_DEFAULT;

    let mut critical_nodes = BTreeSet::new();
    let mut critical_zones = BTreeSet::new();
    let working = Working::of(status);
    let mut examine = |group: u64, voters: &[u64], replicas: usize, exposure: &mut Exposure| {
        let live = voters.iter().filter(|node| working.contains(group, **node));
        let live: Vec<(u64, &str)> = live.filter_map(|node| Some((*node, *zones.get(node)?))).collect();
        let has_quorum = |count: usize| 2 * count > voters.len();
        if !has_quorum(live.len()) {
            // The group is already unavailable, which the status reports by itself.
            return;
        }
        let needs_every_node = !has_quorum(live.len() - 1);
        for (node, zone) in &live {
            critical_nodes.extend(needs_every_node.then_some(*node));
            if !zone.is_empty() && !has_quorum(live.iter().filter(|(_, other)| other != zone).count()) {
                critical_zones.insert(*zone);
            }
        }
        if voters.len() < replicas {
            exposure.incomplete += 1;
        } else if needs_every_node && has_spare_nodes {
            exposure.to_a_node += 1;
        } else if has_spare_zones && !survives_zone_loss(voters.len(), live.iter().map(|(_, zone)| *zone)) {
            exposure.to_a_zone += 1;
        }
    };

    let mut warnings = Vec::new();
    let mut meta = Exposure::default();
    examine(META_GROUP, &status.meta_voters, 0, &mut meta);
    if meta.to_a_node + meta.to_a_zone > 0 {
        let voters: Vec<String> = status.meta_voters.iter().map(|node| NodeId(*node).to_string()).collect();
        let unit = if meta.to_a_node > 0 { "node" } else { "zone" };
        warnings.push(format!("the meta group, on {}, would not survive the loss of one {unit}", voters.join(" ")));
    }

    let mut games: BTreeMap<&str, (usize, Exposure)> =
        status.games.iter().map(|game| (game.name.as_str(), (game.replicas as usize, Exposure::default()))).collect();
    for shard in &status.shards {
        // The shards of a game that is being restored have no game yet.
        if let Some((replicas, exposure)) = games.get_mut(shard.game.as_str()) {
            examine(shard.group, &shard.voters, *replicas, exposure);
        }
    }
    for (game, (replicas, Exposure { incomplete, to_a_node, to_a_zone })) in games {
        if incomplete > 0 {
            warnings.push(format!("game {game} has shards with fewer than {replicas} replicas: {incomplete}"));
        }
        if to_a_node > 0 && replicas < REPLICAS_DEFAULT {
            warnings.push(format!("game {game} has one replica; run `galoo game alter {game} --replicas 3`"));
            continue;
        }
        for (count, unit) in [(to_a_node, "node"), (to_a_zone, "zone")].into_iter().filter(|(count, _)| *count > 0) {
            warnings.push(format!("game {game} has shards that would not survive the loss of one {unit}: {count}"));
        }
    }

    PlacementHealth {
        critical_nodes: critical_nodes.into_iter().collect(),
        critical_zones: critical_zones.into_iter().map(str::to_owned).collect(),
        warnings,
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::admin::{Game, NodeStatus, ShardStatus};

    use super::*;

    /// `zones` has one letter for each node, in upper case if the node is unreachable.
    fn health(zones: &str, meta_voters: &[u64], replicas: u32, voters: &[u64]) -> PlacementHealth {
        let node = |(id, zone): (u64, char)| NodeStatus {
            id,
            zone: zone.to_ascii_lowercase().into(),
            reachable: zone.is_lowercase(),
            ..Default::default()
        };
        assess(&StatusResponse {
            nodes: (1..).zip(zones.chars()).map(node).collect(),
            games: vec![Game { name: "g".into(), replicas, ..Default::default() }],
            shards: vec![ShardStatus { game: "g".into(), voters: voters.to_vec(), ..Default::default() }],
            meta_voters: meta_voters.to_vec(),
            ..Default::default()
        })
    }

    #[test]
    fn a_warning_means_that_the_live_nodes_allow_a_safer_placement() {
        let all = &[1, 2, 3][..];
        for (zones, meta_voters, replicas, voters, expected) in [
            ("a", &[1][..], 1, &[1][..], ""),
            ("aaa", all, 3, all, ""),
            ("aab", all, 3, all, ""),
            ("aaA", all, 3, all, ""),
            ("a", &[1], 3, &[1], "game g has shards with fewer than 3 replicas: 1"),
            ("aaa", all, 1, &[1], "game g has one replica; run `galoo game alter g --replicas 3`"),
            ("aaAa", &[1, 2, 4], 3, all, "game g has shards that would not survive the loss of one node: 1"),
            ("aaAa", all, 3, &[1, 2, 4], "the meta group, on n1 n2 n3, would not survive the loss of one node"),
            ("aabc", &[1, 3, 4], 3, all, "game g has shards that would not survive the loss of one zone: 1"),
            ("aabc", all, 3, &[1, 3, 4], "the meta group, on n1 n2 n3, would not survive the loss of one zone"),
        ] {
            assert_eq!(health(zones, meta_voters, replicas, voters).warnings.join("; "), expected, "{zones}");
        }
    }

    #[test]
    fn critical_nodes_and_zones_are_named_even_if_nothing_better_is_possible() {
        let critical = |zones| {
            let health = health(zones, &[1, 2, 3], 3, &[1, 2, 3]);
            (health.critical_nodes, health.critical_zones.concat())
        };
        assert_eq!(critical("abc"), (vec![], String::new()));
        assert_eq!(critical("aab"), (vec![], "a".to_owned()));
        assert_eq!(critical("abC"), (vec![1, 2], "ab".to_owned()));
    }
}

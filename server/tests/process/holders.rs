//! Everything that a node stores must name the [holders](Holder) of player data in it, and so what an erasure does.
//!
//! The script `repair/marker.py` has the entries of the data directory.

use std::{collections::BTreeSet, fs, path::Path};

use galoo_proto::holder::{Holder, Treatment};
use galoo_storage::{
    engine::Family,
    key::{Erasure, RowKind},
};

fn source(path: &str) -> String {
    fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("..").join(path)).expect("reads")
}

/// Returns `None` if a kind of row has no data of players.
fn holder_of(kind: RowKind) -> Option<Holder> {
    use RowKind::*;
    match kind {
        Producer | Eviction | Source | PackedProducers | SourceAppend | FreedIds => None,
        Partition | PartitionProducer | PartitionPipe | MovedBlock | Move => None,
        ChangeEntry | ScheduledExpiry | JobPart => None,
        EventId => Some(Holder::EventIds),
        Outcome | OutcomeRun | KeyOutcome | Transaction => Some(Holder::Responses),
        Locks | Intent | PendingExpiry | JobRow | JobRejection => Some(Holder::State),
        Job => Some(Holder::OtherData),
        Leaderboard => Some(Holder::Leaderboards),
        PartitionBatch => Some(Holder::Topic),
        Identity | PendingAlias => Some(Holder::MergedIds),
        Erased => Some(Holder::LateEvents),
        IndexEntry | IndexOrigin => Some(Holder::Indexes),
        Claim | PendingClaim => Some(Holder::UniqueValues),
        StateChange => Some(Holder::StateChanges),
        TablePart | TableBlock => Some(Holder::Table),
    }
}

#[test]
fn the_rows_of_a_holder_that_is_removed_are_erased() {
    for kind in RowKind::ALL {
        let treatment = holder_of(*kind).map(Holder::treatment);
        match kind.rules().erasure {
            Erasure::Anonymous => assert_ne!(treatment, Some(Treatment::Removed), "{kind:?}"),
            Erasure::Expires => assert_eq!(treatment, Some(Treatment::Expires), "{kind:?}"),
            Erasure::AtToken | Erasure::Everywhere => assert!(treatment.is_some(), "{kind:?}"),
        }
    }

    for family in Family::ALL {
        let holder = match family {
            // Each of its rows has a kind.
            Family::Producers => continue,
            Family::Meta => Holder::ColumnNames,
            Family::Cells | Family::History => Holder::State,
            Family::Chunks => Holder::Events,
            Family::Rollups => Holder::Rollup,
        };
        assert_eq!(holder.treatment(), Treatment::Removed, "{family:?}");
    }
}

#[test]
fn every_record_of_the_meta_group_names_its_holder() {
    let stated = [
        (None, "shard/ node/ family/ leaderboards/ properties/ user/ next version access/ apikey/ topic/ broker/"),
        (None, "backup/ backup/state"),
        (Some(Holder::Backups), "backup/erasure/"),
        (Some(Holder::IngestRules), "game/"),
        (Some(Holder::PlayerTokens), "tokens/"),
        (Some(Holder::Table), "lookup/"),
        (Some(Holder::OtherData), "rollup/ view/ document/ namespace/ pipe/"),
    ];
    let stated: BTreeSet<&str> = stated.iter().flat_map(|(_, prefixes)| prefixes.split(' ')).collect();

    let mut code = source("crates/cluster/src/meta.rs");
    for module in fs::read_dir(Path::new(env!("CARGO_MANIFEST_DIR")).join("../crates/cluster/src/meta")).expect("lists")
    {
        let path = module.expect("an entry").path();
        if path.is_file() {
            code += &fs::read_to_string(path).expect("reads");
        }
    }
    let declared = code.lines().filter_map(|line| line.split_once(r#": &[u8] = b""#)?.1.strip_suffix(r#"";"#));
    assert_eq!(declared.collect::<BTreeSet<_>>(), stated);
}

#[test]
fn the_manual_lists_every_holder() {
    let mut table = "| Holder | Contents | Action | Physically removed |\n|---|---|---|---|\n".to_owned();
    for holder in Holder::ALL {
        let entry = holder.standard_entry();
        let clean = if holder.treatment() == Treatment::Removed { "within a day" } else { &entry.clean };
        table += &format!("| `{}` | {} | {} | {clean} |\n", holder.name(), holder.contents(), entry.done);
    }
    assert!(source("docs/backends/erasure.md").contains(&table), "the page must have this table:\n{table}");
}

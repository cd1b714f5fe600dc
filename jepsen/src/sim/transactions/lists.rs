//! The list-append workload: every write appends its element to the player's list, as in Elle (Kingsbury and Alvaro,
//! 2020). Without events, a coordinator responds before it releases its locks.

use galoo_proto::value::{
    ListAppend, Mutation, Null, PlayerWrite, Precondition, Value, mutation::Change, precondition::Test, value::Kind,
};
use galoo_storage::{key::Selection, view::View};

use super::history::{History, Row, Rows, element};
use crate::sim::{node::FAMILY, rng::SimRng, workload::player};

const LIST: &str = "list";
/// One in this many transactions has a precondition that fails.
const INVALID_ONE_IN: u64 = 8;

/// Adds an operation that appends to the lists of `players` to the history. Returns its index and its writes.
pub(super) fn begin(history: &mut History, players: &[u64], rng: &mut SimRng) -> (usize, Vec<PlayerWrite>) {
    let is_invalid = players.len() > 1 && rng.one_in(INVALID_ONE_IN);
    let operation = history.began(players.iter().map(|of| (*of, 0)).collect(), is_invalid);
    let mut writes = Vec::new();
    for (index, of) in players.iter().enumerate() {
        let value = Some(Value { kind: Some(Kind::Int(element(operation, index) as i64)) });
        let change = Some(Change::Append(ListAppend { value, elements_max: 0 }));
        let append = Mutation { family: FAMILY.to_owned(), qualifier: LIST.to_owned(), change, ..Mutation::default() };
        writes.push(PlayerWrite { player_id: player(*of), mutations: vec![append], ..PlayerWrite::default() });
    }
    if is_invalid {
        let test = Some(Test::Exists(Null::Null.into()));
        let exists = Precondition { family: FAMILY.to_owned(), qualifier: "absent".to_owned(), test };
        writes[rng.next_below(players.len() as u64) as usize].preconditions.push(exists);
    }
    (operation, writes)
}

/// Parses a list. An absent one is empty.
pub(super) fn elements(list: Option<&Value>) -> Vec<usize> {
    match list.and_then(|list| list.kind.as_ref()) {
        Some(Kind::Json(text)) => serde_json::from_str(text).expect("a list is a JSON array of integers"),
        _ => Vec::new(),
    }
}

/// Reads the lists of players that `view` owns.
pub(super) fn rows(view: &View, players: &[u64]) -> Rows {
    let row = |of: &u64| {
        let cells = view.cells(&player(*of), &Selection::Cell(FAMILY, LIST).into()).expect("cell read succeeds");
        (*of, Row { elements: elements(cells.first().and_then(|cell| cell.value.as_ref())), ..Row::default() })
    };
    players.iter().map(row).collect()
}

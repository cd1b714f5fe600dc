//! Reads and writes the rows of groups.
//!
//! Every write requires the row to have the version that this [`Row`] last read or wrote. Of all writes that start
//! from one version, at most one therefore takes effect. That fences a former coordinator, and also a delayed write of
//! this node whose outcome was unknown. After any error, the caller must discard the [`Row`] and its copy of the group.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use galoo_node::{
    Node, NodeError, ObjectKind, blocking,
    service::{RowConsistency, RowSnapshot},
};
use galoo_proto::{
    Hlc, Token, TokenRange,
    command::rejection::Reason,
    data::MutateRequest,
    limits::CELL_BYTES_MAX,
    topic::SYSTEM_GAME,
    value::{Cell, Mutation, Precondition, Value, mutation::Change, precondition::Test, value::Kind},
};
use prost::Message;

use super::format::{
    FORMAT, HEAD_FAMILY, HEAD_QUALIFIER, Head, OFFSETS_FAMILY, Offset, OffsetKey, ROSTER_FAMILY, ROSTER_PIECES,
    ROW_PREFIX, Roster, offset_qualifier, parse_offset_qualifier, row_of,
};

/// How long a storage operation may take. It is below the request timeouts of clients, which are 30 s or more.
const TIMEOUT: Duration = Duration::from_secs(10);
/// Offsets per write. With the largest metadata, they still fit in one request.
const WRITE_OFFSETS_MAX: usize = 900;
/// Rows per page of a scan.
const PAGE_ROWS: usize = 1_000;

/// The reason why this node cannot serve a group now. In each case, the client looks up the coordinator again.
#[derive(Debug, thiserror::Error)]
pub(super) enum Failure {
    #[error("another node coordinates the group")]
    NotCoordinator,
    #[error("the group's row was changed by another coordinator or by a delayed write")]
    Fenced,
    #[error("the node's memory for consumer groups is exhausted")]
    MemoryExhausted,
    #[error("storage did not respond within {} s", TIMEOUT.as_secs())]
    TimedOut,
    #[error("the group's stored {0} is corrupt or has a newer format")]
    Unreadable(&'static str),
    #[error(transparent)]
    Node(#[from] NodeError),
}

/// Runs a storage operation with a time limit.
pub(super) async fn timed<T>(operation: impl Future<Output = Result<T, NodeError>>) -> Result<T, Failure> {
    Ok(tokio::time::timeout(TIMEOUT, Box::pin(operation)).await.map_err(|_| Failure::TimedOut)??)
}

/// A group's row at a known version.
pub(super) struct Row {
    node: Arc<Node>,
    player: String,
    /// 0 if the row does not exist.
    version: u64,
}

/// A linearizable read of a row's head, from which the rest of the row can be read at the same instant.
pub(super) struct Opened {
    pub(super) row: Row,
    pub(super) head: Option<Head>,
    snapshot: RowSnapshot,
}

fn bytes_of(cell: &Cell) -> Option<&[u8]> {
    match cell.value.as_ref()?.kind.as_ref()? {
        Kind::Bytes(bytes) => Some(bytes),
        _ => None,
    }
}

fn decode_head(cell: &Cell) -> Result<Head, Failure> {
    let head = bytes_of(cell).and_then(|bytes| Head::decode(bytes).ok());
    head.filter(|head| head.format == FORMAT).ok_or(Failure::Unreadable("head"))
}

/// Returns the mutation that puts a value, or deletes the cell if there is none.
fn set(family: &str, qualifier: String, value: Option<Vec<u8>>) -> Mutation {
    let change = value.map_or(Change::Delete(0), |bytes| Change::Put(Value { kind: Some(Kind::Bytes(bytes)) }));
    Mutation { family: family.to_owned(), qualifier, change: Some(change), ..Mutation::default() }
}

/// Reads from a snapshot on a thread that may block, because the row may be on another node.
async fn read<T: Send + 'static>(
    snapshot: &RowSnapshot,
    player: &str,
    read: impl FnOnce(&RowSnapshot, &str) -> Result<T, NodeError> + Send + 'static,
) -> Result<T, Failure> {
    let (snapshot, player) = (snapshot.clone(), player.to_owned());
    timed(async { blocking(move || read(&snapshot, &player)).await? }).await
}

async fn snapshot(node: &Arc<Node>, player: &str) -> Result<RowSnapshot, Failure> {
    timed(node.reads().read_rows(SYSTEM_GAME, &[player.to_owned()], RowConsistency::PerRow)).await
}

impl Opened {
    /// Reads a group's head, after creating the system game if this is its first use.
    pub(super) async fn new(node: &Arc<Node>, group: &str) -> Result<Self, Failure> {
        timed(node.catalog().ensure_system_game()).await?;
        let player = row_of(group);
        let snapshot = snapshot(node, &player).await?;
        let (version, cell) = read(&snapshot, &player, |snapshot, player| {
            Ok((snapshot.version(player)?, snapshot.cell(player, HEAD_FAMILY, HEAD_QUALIFIER)?))
        })
        .await?;
        let head = cell.as_ref().map(decode_head).transpose()?;
        Ok(Self { row: Row { node: Arc::clone(node), player, version }, head, snapshot })
    }

    /// Reads the roster and the offsets, and releases the snapshot.
    pub(super) async fn load(self) -> Result<(Row, Roster, BTreeMap<OffsetKey, Offset>), Failure> {
        let (pieces, cells) = read(&self.snapshot, &self.row.player, |snapshot, player| {
            // The size limit of a row bounds these reads.
            let all = |family| snapshot.cells(player, family, ("", ""), usize::MAX, usize::MAX);
            Ok((all(ROSTER_FAMILY)?, all(OFFSETS_FAMILY)?))
        })
        .await?;
        let pieces: Option<Vec<_>> = pieces.iter().map(bytes_of).collect();
        let roster = pieces.and_then(|pieces| Roster::decode(pieces.concat().as_slice()).ok());
        let offset =
            |cell: &Cell| Some((parse_offset_qualifier(&cell.qualifier)?, Offset::decode(bytes_of(cell)?).ok()?));
        let offsets = cells.iter().map(offset).collect::<Option<_>>();
        Ok((self.row, roster.ok_or(Failure::Unreadable("roster"))?, offsets.ok_or(Failure::Unreadable("offset"))?))
    }
}

impl Row {
    pub(super) fn exists(&self) -> bool {
        self.version != 0
    }

    pub(super) fn token(&self) -> Token {
        Token::of(&self.player)
    }

    /// Returns the time of the last write in Unix milliseconds.
    pub(super) fn written_ms(&self) -> u64 {
        Hlc(self.version).millis()
    }

    /// Checks with a linearizable read that the row is unchanged.
    pub(super) async fn confirm(&self) -> Result<(), Failure> {
        let snapshot = snapshot(&self.node, &self.player).await?;
        let version = read(&snapshot, &self.player, |snapshot, player| snapshot.version(player)).await?;
        if version == self.version { Ok(()) } else { Err(Failure::Fenced) }
    }

    /// Stores the head and the given changes. `None` deletes an offset.
    ///
    /// Large changes take several writes. Offsets come first, because they were accepted under the stored roster.
    pub(super) async fn store(
        &mut self,
        head: &Head,
        offsets: &[(OffsetKey, Option<Offset>)],
        roster: Option<&Roster>,
    ) -> Result<(), Failure> {
        let put_head = || set(HEAD_FAMILY, HEAD_QUALIFIER.to_owned(), Some(head.encode_to_vec()));
        // A row has version 0 again after its deletion, so a delayed first write can still succeed then. That is
        // harmless only if it holds nothing but the head.
        if !self.exists() || (offsets.is_empty() && roster.is_none()) {
            self.write(vec![put_head()]).await?;
        }
        for offsets in offsets.chunks(WRITE_OFFSETS_MAX) {
            let changes = offsets.iter().map(|(key, offset)| {
                set(OFFSETS_FAMILY, offset_qualifier(*key), offset.as_ref().map(Message::encode_to_vec))
            });
            let mutations = changes.chain([put_head()]).collect();
            self.write(mutations).await?;
        }
        if let Some(roster) = roster {
            let encoded = roster.encode_to_vec();
            let mut pieces = encoded.chunks(CELL_BYTES_MAX).map(<[u8]>::to_vec);
            let changes = (0..ROSTER_PIECES).map(|index| set(ROSTER_FAMILY, index.to_string(), pieces.next()));
            let mutations = changes.chain([put_head()]).collect();
            assert!(pieces.next().is_none(), "the limits of a group keep its roster within {ROSTER_PIECES} cells");
            self.write(mutations).await?;
        }
        Ok(())
    }

    /// Deletes the row.
    pub(super) async fn delete(&mut self) -> Result<(), Failure> {
        self.write(vec![Mutation { change: Some(Change::DeleteRow(0)), ..Mutation::default() }]).await?;
        self.version = 0;
        Ok(())
    }

    async fn write(&mut self, mutations: Vec<Mutation>) -> Result<(), Failure> {
        let preconditions = vec![Precondition { test: Some(Test::Version(self.version)), ..Precondition::default() }];
        let (game, player_id) = (SYSTEM_GAME.to_owned(), self.player.clone());
        let request = MutateRequest { game, player_id, preconditions, mutations, ..MutateRequest::default() };
        metrics::counter!("galoo_kafka_group_writes_total").increment(1);
        match timed(self.node.writes().mutate(request)).await? {
            Ok(mutated) => self.version = mutated.version,
            Err(rejection) if rejection.reason() == Reason::PreconditionFailed => return Err(Failure::Fenced),
            Err(rejection) => return Err(NodeError::InvalidState(rejection.detail).into()),
        }
        Ok(())
    }
}

/// Returns the id and the head of every stored group whose row is in `tokens`.
pub(super) async fn scan_heads(node: &Arc<Node>, tokens: TokenRange) -> Result<Vec<(String, Head)>, Failure> {
    let (mut heads, mut next) = (Vec::new(), Some(Token(tokens.start)));
    while let Some(from) = next {
        let page = match timed(node.reads().scan_family(SYSTEM_GAME, HEAD_FAMILY, from, PAGE_ROWS)).await {
            Err(Failure::Node(NodeError::NotFound(ObjectKind::Game, _))) => break,
            page => page?,
        };
        for (player, cell) in &page.cells {
            if let Some(group) = player.strip_prefix(ROW_PREFIX).filter(|_| tokens.contains(Token::of(player))) {
                heads.push((group.to_owned(), decode_head(cell)?));
            }
        }
        next = page.next.filter(|next| tokens.contains(*next));
    }
    Ok(heads)
}

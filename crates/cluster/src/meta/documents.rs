//! The documents of games, such as the console's dashboards and saved queries.
//!
//! A record is stored under `document/`, the game's id and the document's id, and is dropped with its game.

use std::{collections::BTreeMap, sync::Arc};

use galoo_proto::{
    GameId, Hlc,
    document::{CLUSTER_BYTES_MAX, GAME_BYTES_MAX, GAME_DOCUMENTS_MAX},
    meta::{
        ChangeDocument, Document, DocumentOutcome, DocumentRecord, MetaOutcome, change_document::Change,
        document_outcome::Status, meta_outcome, rejection::Reason,
    },
};
use prost::Message;

use super::{MetaDecodeError, MetaState, RecordChange, decode, named_key, refused};

pub(super) const DOCUMENT: &[u8] = b"document/";

/// The documents by game and id.
pub(super) type Documents = BTreeMap<(GameId, String), Arc<Document>>;

type Applied = (MetaOutcome, Vec<RecordChange>);

fn outcome(status: Status, document: Option<&Document>) -> MetaOutcome {
    let document = document.map(|document| Document { body: String::new(), ..document.clone() });
    MetaOutcome { result: Some(meta_outcome::Result::Document(DocumentOutcome { status: status.into(), document })) }
}

fn total_bytes<'a>(documents: impl Iterator<Item = &'a Arc<Document>>) -> usize {
    documents.map(|document| document.encoded_len()).sum()
}

impl MetaState {
    /// Returns a game's documents in id order.
    pub fn documents(&self, game: GameId) -> impl Iterator<Item = &Arc<Document>> {
        let of_game = (game, String::new())..(GameId(game.0 + 1), String::new());
        self.documents.range(of_game).map(|(_, document)| document)
    }

    /// Looks up a document of a game.
    pub fn document(&self, game: GameId, id: &str) -> Option<&Arc<Document>> {
        self.documents.get(&(game, id.to_owned()))
    }

    pub(super) fn load_document(&mut self, value: &[u8]) -> Result<(), MetaDecodeError> {
        let record: DocumentRecord = decode("document", value)?;
        let document = record.document.unwrap_or_default();
        Arc::make_mut(&mut self.documents).insert((GameId(record.game), document.id.clone()), Arc::new(document));
        Ok(())
    }

    pub(super) fn change_document(&mut self, command: ChangeDocument, now: Hlc) -> Applied {
        let game = GameId(command.game);
        if self.game_with_id(game).is_none() {
            return refused(Reason::GameUnknown, 0, command.game);
        }
        match command.change {
            Some(Change::Put(document)) => self.put_document(game, document, command.expected_version, now),
            Some(Change::Delete(id)) => self.delete_document(game, id, command.expected_version),
            Some(Change::Restore(document)) => self.store_document(game, document),
            None => (MetaOutcome::default(), Vec::new()),
        }
    }

    fn put_document(&mut self, game: GameId, mut new: Document, expected_version: u64, now: Hlc) -> Applied {
        let stored = self.document(game, &new.id).cloned();
        let stored = stored.as_deref();
        let unchanged = |status: Status| -> Applied { (outcome(status, stored), Vec::new()) };

        // A client may repeat a request whose response was lost. That must not conflict with its own first attempt.
        if stored
            .is_some_and(|stored| (&stored.kind, &stored.title, &stored.body) == (&new.kind, &new.title, &new.body))
        {
            return unchanged(Status::Done);
        }
        let version = stored.map_or(0, |stored| stored.version);
        if version != expected_version {
            return unchanged(Status::Conflict);
        }
        if stored.is_some_and(|stored| stored.kind != new.kind) {
            return unchanged(Status::OtherKind);
        }

        new.version = now.0.max(version + 1);
        new.author = stored.map_or_else(|| new.updated_by.clone(), |stored| stored.author.clone());
        new.created_ms = stored.map_or(now.millis(), |stored| stored.created_ms);
        match self.exceeded_document_limit(game, &new, stored) {
            Some(status) => unchanged(status),
            None => self.store_document(game, new),
        }
    }

    /// Returns the limit that replacing `stored` with `new` would exceed. A restore can fill the cluster beyond its
    /// limit, so a document may always shrink.
    fn exceeded_document_limit(&self, game: GameId, new: &Document, stored: Option<&Document>) -> Option<Status> {
        let growth = new.encoded_len().saturating_sub(stored.map_or(0, |stored| stored.encoded_len()));
        if growth == 0 {
            None
        } else if stored.is_none() && self.documents(game).count() >= GAME_DOCUMENTS_MAX {
            Some(Status::TooMany)
        } else if total_bytes(self.documents(game)) + growth > GAME_BYTES_MAX {
            Some(Status::GameFull)
        } else if total_bytes(self.documents.values()) + growth > CLUSTER_BYTES_MAX {
            Some(Status::ClusterFull)
        } else {
            None
        }
    }

    fn store_document(&mut self, game: GameId, document: Document) -> Applied {
        let document_key = (game, document.id.clone());
        let record = DocumentRecord { game: game.0, document: Some(document.clone()) };
        let changes = vec![(named_key(DOCUMENT, &document_key), Some(record.encode_to_vec()))];
        let done = outcome(Status::Done, Some(&document));
        Arc::make_mut(&mut self.documents).insert(document_key, Arc::new(document));
        (done, changes)
    }

    fn delete_document(&mut self, game: GameId, id: String, expected_version: u64) -> Applied {
        let Some(stored) = self.document(game, &id).cloned() else { return (outcome(Status::Done, None), Vec::new()) };
        if expected_version != 0 && expected_version != stored.version {
            return (outcome(Status::Conflict, Some(&*stored)), Vec::new());
        }
        let document_key = (game, id);
        Arc::make_mut(&mut self.documents).remove(&document_key);
        (outcome(Status::Done, Some(&*stored)), vec![(named_key(DOCUMENT, &document_key), None)])
    }

    pub(super) fn drop_documents(&mut self, game: GameId) -> Vec<RecordChange> {
        let dropped = Arc::make_mut(&mut self.documents).extract_if(.., |document_key, _| document_key.0 == game);
        dropped.map(|(document_key, _)| (named_key(DOCUMENT, &document_key), None)).collect()
    }
}

#[cfg(test)]
mod tests {
    use galoo_proto::{
        document::BODY_BYTES_MAX,
        meta::{CreateGame, DropGame, GameRecord, meta_command::Body},
    };

    use super::{super::tests::of_one_node, *};

    fn document(id: &str, kind: &str, body: &str, user: &str) -> Document {
        Document { id: id.into(), kind: kind.into(), body: body.into(), updated_by: user.into(), ..Document::default() }
    }

    fn status(outcome: MetaOutcome) -> Status {
        let Some(meta_outcome::Result::Document(outcome)) = outcome.result else { panic!("not a document's outcome") };
        outcome.status()
    }

    #[test]
    fn a_change_needs_the_stored_version_unless_it_is_a_repetition() {
        let (mut state, mut apply) = of_one_node();
        apply(&mut state, Body::CreateGame(CreateGame { name: "g".into(), shards: 1, replicas: 1, groups: 0 }));
        let put = |kind: &str, body: &str, user: &str| Change::Put(document("a", kind, body, user));
        // The commands have no time, so the versions count from 1.
        for (change, expected_version, expected_status, stored) in [
            (put("query", "1", "ann"), 7, Status::Conflict, None),
            (put("query", "1", "ann"), 0, Status::Done, Some((1, "1 ann ann"))),
            (put("query", "1", "bob"), 0, Status::Done, Some((1, "1 ann ann"))),
            (put("query", "2", "bob"), 0, Status::Conflict, Some((1, "1 ann ann"))),
            (put("other", "2", "bob"), 1, Status::OtherKind, Some((1, "1 ann ann"))),
            (put("query", "2", "bob"), 1, Status::Done, Some((2, "2 ann bob"))),
            (put("query", "3", "ann"), 1, Status::Conflict, Some((2, "2 ann bob"))),
            (Change::Delete("a".into()), 1, Status::Conflict, Some((2, "2 ann bob"))),
            (Change::Delete("a".into()), 2, Status::Done, None),
            (Change::Delete("a".into()), 2, Status::Done, None),
            (put("query", "4", "cid"), 0, Status::Done, Some((1, "4 cid cid"))),
        ] {
            let command = ChangeDocument { game: 1, change: Some(change), expected_version };
            assert_eq!(status(apply(&mut state, Body::ChangeDocument(command))), expected_status);
            let found = state.document(GameId(1), "a");
            let found =
                found.map(|found| (found.version, format!("{} {} {}", found.body, found.author, found.updated_by)));
            assert_eq!(found, stored.map(|(version, text): (u64, &str)| (version, text.to_owned())));
        }
        apply(&mut state, Body::DropGame(DropGame { name: "g".into() }));
        assert!(state.documents.is_empty());
    }

    #[test]
    fn games_and_the_cluster_have_limits() {
        let mut state = MetaState::default();
        for id in 1..=20 {
            state.games.insert(id.to_string(), GameRecord { id, ..GameRecord::default() });
        }
        let mut put = |game: u64, id: usize, bytes: usize, expected_version: u64| {
            let change = Some(Change::Put(document(&id.to_string(), "query", &" ".repeat(bytes), "")));
            status(state.change_document(ChangeDocument { game, change, expected_version }, Hlc(1)).0)
        };
        assert!((0..GAME_DOCUMENTS_MAX).all(|id| put(1, id, 1, 0) == Status::Done));
        assert_eq!(put(1, GAME_DOCUMENTS_MAX, 1, 0), Status::TooMany);
        assert_eq!(put(1, 0, 2, 1), Status::Done);

        // The other fields count too, so a game has capacity for 63 of the largest bodies, and the cluster for 1,023.
        for game in 2..=17 {
            assert!((0..63).all(|id| put(game, id, BODY_BYTES_MAX, 0) == Status::Done));
            assert_eq!(put(game, 63, BODY_BYTES_MAX, 0), Status::GameFull);
        }
        assert!((0..15).all(|id| put(18, id, BODY_BYTES_MAX, 0) == Status::Done));
        assert_eq!(put(18, 15, BODY_BYTES_MAX, 0), Status::ClusterFull);
    }
}

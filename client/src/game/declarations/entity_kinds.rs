//! Declarations of kinds of entities: rows that are not players.

use galoo_proto::{
    admin::{DropEntityKindRequest, ListEntityKindsRequest},
    value as proto,
};
use tonic::Code;

use crate::game::{Error, Game, Result};

/// A kind of rows that are not players, such as guilds. They are read and written like players.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct EntityKind {
    /// The name of the kind and of its SQL table.
    pub name: String,
    /// The start of the kind's ids, such as `guild:`.
    pub prefix: String,
}

impl EntityKind {
    fn from_proto(kind: proto::EntityKind) -> Self {
        Self { name: kind.name, prefix: kind.prefix }
    }
}

impl Game {
    /// Declares that the ids with a prefix are not players. The default prefix is the name followed by a colon.
    ///
    /// Fails with the code `failed_precondition` if another kind has the name or the prefix. An attempt has no timeout,
    /// because it may scan the state that an earlier release has written.
    pub async fn declare_entity_kind(&self, name: &str, prefix: Option<&str>) -> Result<EntityKind> {
        let kind = proto::EntityKind { name: name.to_owned(), prefix: prefix.unwrap_or_default().to_owned() };
        let response = self.client.declare_entity_kind(self.name(), kind).await.map_err(Error::of_idempotent_write)?;
        let declared = response.kind.ok_or(crate::Error::Malformed("DeclareEntityKind returned no kind"))?;
        Ok(EntityKind::from_proto(declared))
    }

    /// Lists the game's kinds of entities, sorted by name.
    pub async fn entity_kinds(&self) -> Result<Vec<EntityKind>> {
        let request = ListEntityKindsRequest { game: self.name().to_owned() };
        let pending = self
            .client
            .call_admin(&request, |mut admin, request| async move { admin.list_entity_kinds(request).await });
        Ok(pending.await?.kinds.into_iter().map(EntityKind::from_proto).collect())
    }

    /// Drops a kind. Its rows and events remain, and count as players again. Returns false if it does not exist, or if
    /// an interrupted attempt dropped it.
    pub async fn drop_entity_kind(&self, name: &str) -> Result<bool> {
        let request = DropEntityKindRequest { game: self.name().to_owned(), name: name.to_owned() };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.drop_entity_kind(request).await });
        match pending.await.map_err(Error::of_idempotent_write) {
            Ok(_) => Ok(true),
            // An unknown kind has the same code as one on which a view depends.
            Err(error) if error.has_status(Code::FailedPrecondition) => {
                let kinds = self.entity_kinds().await?;
                if kinds.iter().any(|kind| kind.name == name) { Err(error) } else { Ok(false) }
            }
            Err(error) => Err(error),
        }
    }
}

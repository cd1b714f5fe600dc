//! Starts and stops the tracking of a family's changes.

use std::time::Duration;

use galoo_proto::{
    admin::{DefineFamilyRequest, ListFamiliesRequest},
    value::FamilyDefinition,
};
use tonic::Code;

use crate::game::{Error, Game, Result, millis_rounded_up};

impl Game {
    /// Logs the changes of a family for [`Game::watch`], and retains them for at least `retention`: one second to 100
    /// years. By default, a tracked family keeps its retention and another one gets a day. Its other settings remain.
    pub async fn track_changes(&self, family: &str, retention: Option<Duration>) -> Result<()> {
        // A retention of 0 would stop the tracking, whereas the node refuses 1 ms as too short.
        let retention_ms = retention.map(|retention| millis_rounded_up(retention).max(1));
        self.set_changes_retention(family, retention_ms).await
    }

    /// Stops logging the changes of a family. Fails with the code `not_found` if the family has no declaration.
    pub async fn untrack_changes(&self, family: &str) -> Result<()> {
        self.set_changes_retention(family, Some(0)).await
    }

    async fn set_changes_retention(&self, name: &str, retention_ms: Option<u64>) -> Result<()> {
        // A declaration replaces the previous one, so it must repeat the other settings.
        let request = ListFamiliesRequest { game: self.name().to_owned() };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.list_families(request).await });
        let families = pending.await?.families;
        let declared = match families.into_iter().find(|family| family.name == name) {
            Some(family) => family,
            None if retention_ms == Some(0) => {
                let message = format!("game {:?} has no declared family {name:?}", self.name());
                return Err(Error::status(Code::NotFound, message));
            }
            None => FamilyDefinition::undeclared(name),
        };

        let family = declared.tracked(retention_ms);
        let request = DefineFamilyRequest { game: self.name().to_owned(), family: Some(family) };
        let pending =
            self.client.call_admin(&request, |mut admin, request| async move { admin.define_family(request).await });
        pending.await.map(drop).map_err(Error::of_idempotent_write)
    }
}

//! Erases a player together with the ids that aliases have merged with it.
//!
//! Each id is erased and journaled on its own. The requested id goes last, so that after a failure a repeated request
//! still finds the others.

use galoo_proto::{
    NO_DATA_LOCATION,
    admin::{ErasedPlace, ForgetPlayerRequest, ForgetPlayerResponse},
    holder::Holder,
    record::Identity,
    validate,
};
use tonic::Status;

use super::{RequestContext, Service};
use crate::NodeError;

/// Maximum number of times that an erasure follows the aliases that were created during it.
const ROUNDS_MAX: usize = 10;

/// Returns whether an id that was merged with one of `ids` has not been merged with another player since.
fn still_belongs(row: &Identity, ids: &[String]) -> bool {
    *row == Identity::default() || row.aliases.iter().chain([&row.alias_of]).any(|merged| ids.contains(merged))
}

impl Service {
    /// Erases a player with its aliases. Fails for an alias, which may be a mistake that hides another player.
    pub async fn forget_player(
        &self,
        context: RequestContext,
        request: ForgetPlayerRequest,
    ) -> Result<ForgetPlayerResponse, Status> {
        if context.is_forwarded {
            return self.forget_id(context, request).await;
        }
        let ForgetPlayerRequest { game, player_id, .. } = &request;
        validate::player_id(player_id).map_err(NodeError::from)?;

        // An alias that its player no longer lists is left over from an erasure, which this one completes.
        let Identity { alias_of, aliases: next, .. } = self.identity(game, player_id).await?;
        if !alias_of.is_empty() && self.identity(game, &alias_of).await?.aliases.contains(player_id) {
            return Err(NodeError::InvalidState(format!(
                "{player_id:?} is an alias of the player {alias_of:?}; forget that player, which erases all its \
                 aliases, or remove the alias first to forget only this id"
            ))
            .into());
        }

        let mut ids = vec![player_id.clone()];
        let mut others = Vec::new();
        self.forget_merged(game, next, &mut ids, &mut others).await?;
        let own = ForgetPlayerRequest { refuses_alias: alias_of.is_empty(), ..request.clone() };
        let mut receipt = self.forget_id(context, own).await?;

        // The shards report the aliases that were created meanwhile, even of an id that was just erased.
        let mut reported = std::mem::take(&mut receipt.merged_ids);
        for round in 0.. {
            reported.extend(others.iter_mut().flat_map(|(_, other)| std::mem::take(&mut other.merged_ids)));
            reported.sort_unstable();
            reported.dedup();
            let mut late = Vec::new();
            for id in reported.drain(..) {
                // An alias reports its player, who must stay unless that is the requested id.
                let row = self.identity(game, &id).await?;
                if ids.contains(&row.alias_of) || (ids.contains(&id) && row != Identity::default()) {
                    late.push(id);
                }
            }
            if late.is_empty() {
                break;
            }
            if round == ROUNDS_MAX {
                return Err(Status::aborted("the player keeps getting new aliases; repeat the erasure"));
            }
            self.forget_merged(game, late, &mut ids, &mut others).await?;
        }

        for (id, _) in &others {
            if id != player_id && !receipt.merged_ids.contains(id) {
                receipt.merged_ids.push(id.clone());
            }
        }
        if !receipt.merged_ids.is_empty() {
            let count = Some(receipt.merged_ids.len() as u64);
            receipt.places.push(ErasedPlace { count, ..Holder::MergedIds.standard_entry() });
        }
        for other in others.into_iter().flat_map(|(_, other)| other.places) {
            match receipt.places.iter_mut().find(|listed| listed.place == other.place) {
                Some(listed) => {
                    let count = listed.count.zip(other.count).map(|(own, more)| own + more);
                    if other.incomplete && !listed.incomplete {
                        *listed = other;
                    }
                    listed.count = count;
                }
                None => receipt.places.push(other),
            }
        }

        // The erasure is journaled anyway, because backups may have the id.
        let is_empty =
            |entry: &ErasedPlace| entry.count.map_or(entry.place != Holder::Events.name(), |count| count == 0);
        if receipt.places.iter().all(is_empty) {
            let done = "no state or event was found under this id; ids are case-sensitive".to_owned();
            receipt
                .places
                .insert(0, ErasedPlace { place: NO_DATA_LOCATION.to_owned(), done, ..ErasedPlace::default() });
        }
        Ok(receipt)
    }

    /// Returns the other ids of the player with an id. Aliases come before their player, who lists them.
    pub(super) async fn merged_ids(&self, game: &str, id: &String) -> Result<Vec<String>, Status> {
        let own = self.identity(game, id).await?;
        if own.alias_of.is_empty() {
            return Ok(own.aliases);
        }
        let player = self.identity(game, &own.alias_of).await?;
        if !still_belongs(&player, std::slice::from_ref(id)) {
            return Ok(Vec::new());
        }
        Ok(player.aliases.into_iter().filter(|alias| alias != id).chain([own.alias_of]).collect())
    }

    async fn identity(&self, game: &str, player: &str) -> Result<Identity, Status> {
        Ok(self.node()?.writes().identities(game, vec![player.to_owned()]).await?.remove(0))
    }

    /// Adds `next` to `ids`, erases those of them that still belong to the player, and adds their receipts to `erased`.
    async fn forget_merged(
        &self,
        game: &str,
        next: Vec<String>,
        ids: &mut Vec<String>,
        erased: &mut Vec<(String, ForgetPlayerResponse)>,
    ) -> Result<(), Status> {
        ids.extend(next.iter().cloned());
        for player_id in next {
            if still_belongs(&self.identity(game, &player_id).await?, ids) {
                let request =
                    ForgetPlayerRequest { game: game.to_owned(), player_id: player_id.clone(), refuses_alias: false };
                erased.push((player_id, self.forget_id(RequestContext::default(), request).await?));
            }
        }
        Ok(())
    }
}

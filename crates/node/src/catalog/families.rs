//! Declares and drops cell families.

use std::sync::Arc;

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId,
    command::{self, command::Body},
    meta::{DefineFamily, DropFamily, meta_command, meta_outcome, rejection::Reason},
    topic::SYSTEM_GAME,
    validate,
    value::FamilyDefinition,
};
use galoo_storage::view::View;

use super::{declaration::Declaration, games::protected_error, invariants::conserved_with_ttl};
use crate::{Catalog, NodeError, ObjectKind};

fn drop_command(family: &FamilyDefinition) -> Body {
    Body::DropFamily(command::DropFamily { name: family.name.clone(), revision: family.revision })
}

/// Fails if the game is protected, and `new` would make a declared family keep its cells or its changes for less time.
fn check_protection(meta: &MetaState, (game, id): (&str, GameId), new: &FamilyDefinition) -> Result<(), NodeError> {
    let lifetime_ms = |family: &FamilyDefinition| if family.ttl_ms == 0 { u64::MAX } else { family.ttl_ms };
    let is_shortened = meta
        .family(id, &new.name)
        .is_some_and(|old| lifetime_ms(new) < lifetime_ms(old) || new.changes_retention_ms < old.changes_retention_ms);
    if is_shortened && meta.game(game).is_some_and(|record| record.protected) {
        return Err(protected_error(game));
    }
    Ok(())
}

impl Declaration for FamilyDefinition {
    fn limited(_: &meta_command::Body) -> &'static str {
        "families"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Family(record) = result else { return None };
        Some(record.family.unwrap_or_default())
    }

    fn refusal(_: &Catalog, _: &str, name: &str, reason: Reason) -> Option<NodeError> {
        (reason == Reason::FamilyUnknown).then(|| NodeError::NotFound(ObjectKind::Family, name.to_owned()))
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let defined = view.families()?;
        let is_new = |family: &&Self| defined.get(&family.name).is_none_or(|own| own.revision < family.revision);
        // A lagging meta replica does not know a new family either.
        let is_gone =
            |family: &&Self| meta.family(game, &family.name).is_none() && meta.knows_family_revision(family.revision);
        let new = meta.families(game).filter(is_new).cloned().map(Body::DefineFamily);
        Ok(new.chain(defined.values().filter(is_gone).map(drop_command)).collect())
    }
}

impl Catalog {
    /// Declares or redeclares a family. Returns once every shard of the game has the definition.
    pub async fn define_family(
        self: &Arc<Self>,
        game: &str,
        family: FamilyDefinition,
    ) -> Result<FamilyDefinition, NodeError> {
        validate::family(&family)?;
        if family.changes_retention_ms > 0 && game == SYSTEM_GAME {
            return Err(NodeError::InvalidRequest(format!("the families of game {game:?} cannot be tracked")));
        }
        let (meta, id) = self.read_latest_meta(game).await?;
        check_protection(&meta, (game, id), &family)?;
        let had_ttl = meta.family(id, &family.name).is_some_and(|old| old.ttl_ms > 0);
        let mut rules = meta.game(game).into_iter().flat_map(|game| &game.invariants).flat_map(|all| &all.invariants);
        if let Some(rule) =
            rules.find(|rule| rule.conserved && rule.family == family.name && family.ttl_ms > 0 && !had_ttl)
        {
            return Err(conserved_with_ttl(rule));
        }
        let name = family.name.clone();
        let define = DefineFamily { game: game.to_owned(), family: Some(family) };
        let commands = |family: &FamilyDefinition| vec![Body::DefineFamily(family.clone())];
        self.commit_and_propagate(game, &name, meta_command::Body::DefineFamily(define), commands).await
    }

    /// Changes a family's [tracking](FamilyDefinition::tracked). The rest of its declaration stays.
    pub async fn track_family(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        retention_ms: Option<u64>,
    ) -> Result<FamilyDefinition, NodeError> {
        let declared = self.families(game).await?.into_iter().find(|family| family.name == name);
        let family = match declared {
            Some(family) => family,
            None if retention_ms == Some(0) => return Err(NodeError::NotFound(ObjectKind::Family, name.to_owned())),
            None => FamilyDefinition::undeclared(name),
        };
        self.define_family(game, family.tracked(retention_ms)).await
    }

    /// Removes a family's declaration. Its cells remain.
    pub async fn drop_family(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        let (meta, id) = self.read_latest_meta(game).await?;
        check_protection(&meta, (game, id), &FamilyDefinition::undeclared(name))?;
        let drop = DropFamily { game: game.to_owned(), name: name.to_owned() };
        let change = meta_command::Body::DropFamily(drop);
        self.commit_and_propagate(game, name, change, |gone| vec![drop_command(gone)]).await?;
        Ok(())
    }

    /// Returns a game's declared families, sorted by name.
    pub async fn families(&self, game: &str) -> Result<Vec<FamilyDefinition>, NodeError> {
        let (meta, game) = self.read_latest_meta(game).await?;
        Ok(meta.families(game).cloned().collect())
    }
}

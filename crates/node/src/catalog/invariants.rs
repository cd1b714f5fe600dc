//! Declaring invariants. A change is committed in the meta group, and then the game's whole list is propagated to every
//! shard. The shards enforce the rules on later writes. Stored values are checked once, before the change.

use std::sync::Arc;

use galoo_cluster::meta::MetaState;
use galoo_proto::{
    GameId,
    command::command::Body,
    meta::{DropInvariant, SetInvariant, meta_command, meta_outcome, rejection::Reason},
    validate,
    value::{FamilyDefinition, Invariant, Invariants, Value},
};
use galoo_storage::view::{RowCells, RowFilter, View};

use super::declaration::Declaration;
use crate::{Catalog, NodeError, blocking};

impl Declaration for Invariants {
    fn limited(_: &meta_command::Body) -> &'static str {
        "invariants"
    }

    fn of_outcome(result: meta_outcome::Result) -> Option<Self> {
        let meta_outcome::Result::Game(record) = result else { return None };
        Some(record.invariants.unwrap_or_default())
    }

    fn refusal(_: &Catalog, game: &str, name: &str, reason: Reason) -> Option<NodeError> {
        (reason == Reason::InvariantUnknown)
            .then(|| NodeError::ObjectMissing(format!("game {game:?} has no invariant {name:?}")))
    }

    fn missing(meta: &MetaState, game: GameId, view: &View) -> galoo_storage::Result<Vec<Body>> {
        let Some(declared) = meta.game_with_id(game).and_then(|record| record.invariants.as_ref()) else {
            return Ok(Vec::new());
        };
        let is_behind = view.invariants()?.revision < declared.revision;
        Ok(is_behind.then(|| Body::DeclareInvariants(declared.clone())).into_iter().collect())
    }
}

/// Returns the error for a family that would have both a TTL and conserved cells.
pub(super) fn conserved_with_ttl(Invariant { name, family, .. }: &Invariant) -> NodeError {
    NodeError::InvalidState(format!(
        "family {family:?} cannot have both a TTL and the conserved cells of invariant {name:?}, because an expiry \
         would change their sum"
    ))
}

/// Describes a stored value that `rule` would not admit.
fn first_violation(views: &[View], rule: &Invariant) -> galoo_storage::Result<Option<String>> {
    let filter = RowFilter { families: Some([rule.family.clone()].into_iter().collect()), ..RowFilter::default() };
    for view in views {
        for page in view.state_rows(None, None, 1)?.filtered(filter.clone()) {
            for RowCells { player, cells } in page? {
                for cell in cells.iter().filter(|cell| rule.qualifier.is_empty() || cell.qualifier == rule.qualifier) {
                    let problem = match (cell.value.as_ref().and_then(Value::as_integer), rule.floor, rule.ceiling) {
                        (None, ..) => "is not an integer".to_owned(),
                        (Some(int), Some(floor), _) if int < floor => format!("is {int}, below the floor {floor}"),
                        (Some(int), _, Some(ceiling)) if int > ceiling => {
                            format!("is {int}, above the ceiling {ceiling}")
                        }
                        _ if rule.conserved && cell.expires_ms != 0 => "has an expiry".to_owned(),
                        _ => continue,
                    };
                    return Ok(Some(format!("{}:{} of player {player:?} {problem}", cell.family, cell.qualifier)));
                }
            }
        }
    }
    Ok(None)
}

impl Catalog {
    /// Declares an invariant, or replaces the one with its name. Returns once every shard of the game enforces it.
    pub async fn set_invariant(self: &Arc<Self>, game: &str, invariant: Invariant) -> Result<(), NodeError> {
        validate::invariant(&invariant)?;
        // A deployment script repeats its declarations, which must not scan the game each time.
        if !self.list_invariants(game).await?.contains(&invariant) {
            let has_ttl = |family: &FamilyDefinition| family.name == invariant.family && family.ttl_ms > 0;
            if invariant.conserved && self.families(game).await?.iter().any(has_ttl) {
                return Err(conserved_with_ttl(&invariant));
            }
            let (views, rule) = (self.reads.game_views(game).await?, invariant.clone());
            if let Some(violation) = blocking(move || first_violation(&views, &rule)).await?? {
                let name = &invariant.name;
                return Err(NodeError::InvalidState(format!(
                    "invariant {name:?} does not hold: {violation}; correct the stored values first"
                )));
            }
        }
        let name = invariant.name.clone();
        let set = SetInvariant { game: game.to_owned(), invariant: Some(invariant) };
        self.change_invariants(game, &name, meta_command::Body::SetInvariant(set)).await
    }

    /// Drops an invariant. Returns once no shard of the game enforces it.
    pub async fn drop_invariant(self: &Arc<Self>, game: &str, name: &str) -> Result<(), NodeError> {
        let drop = DropInvariant { game: game.to_owned(), name: name.to_owned() };
        self.change_invariants(game, name, meta_command::Body::DropInvariant(drop)).await
    }

    /// Returns a game's invariants, sorted by name.
    pub async fn list_invariants(&self, game: &str) -> Result<Vec<Invariant>, NodeError> {
        let (meta, _) = self.read_latest_meta(game).await?;
        Ok(meta.game(game).and_then(|record| record.invariants.clone()).unwrap_or_default().invariants)
    }

    async fn change_invariants(
        self: &Arc<Self>,
        game: &str,
        name: &str,
        change: meta_command::Body,
    ) -> Result<(), NodeError> {
        let commands = |all: &Invariants| vec![Body::DeclareInvariants(all.clone())];
        self.commit_and_propagate(game, name, change, commands).await.map(drop)
    }
}

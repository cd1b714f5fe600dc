//! Deletes obsolete objects, and tells an erasure which objects it must wait for.

use std::{collections::HashSet, sync::Arc, time::Instant};

use galoo_proto::{GameId, SegmentId, Token};

use super::{ColdTier, PREVIOUS, marker::ObjectScope};
use crate::{
    Result,
    view::{Source, View},
};

impl ColdTier {
    /// Lists this directory's prefix, so that objects which a crash left without a marker become obsolete.
    ///
    /// Returns false and does nothing while a marker is unreadable, because it may name any of those objects.
    pub fn find_leftovers(&self) -> Result<bool> {
        if self.lock().markers.values().any(Result::is_err) {
            return Ok(false);
        }
        self.check_store()?;
        let prefix = &self.options.prefix;
        let names = self.store.list(prefix).map_err(|cause| self.unavailable(cause))?;
        let mut registry = self.lock();
        for name in names.iter().filter(|name| ObjectScope::of(name).is_some()) {
            // The new location may be a copy of the previous one, or the same directory under another path.
            if !registry.objects.contains_key(format!("{PREVIOUS}{prefix}/{name}").as_str()) {
                registry.add(&format!("{prefix}/{name}"), 0);
            }
        }
        registry.is_listed = true;
        Ok(true)
    }

    /// Returns when an upload last failed. The store may still complete it, even after the object's deletion, and then
    /// only [`ColdTier::find_leftovers`] finds the object.
    pub fn upload_failed_at(&self) -> Option<Instant> {
        self.lock().write_failed_at
    }

    /// Evicts the obsolete objects from the cache, and deletes up to `count_max` of them from the store. Inherited ones
    /// are only forgotten. Returns the number that remain.
    pub fn delete_obsolete(&self, count_max: usize) -> Result<usize> {
        // An obsolete object cannot regain a reference, because names are never reused.
        let obsolete: HashSet<Arc<str>> = self.lock().obsolete().cloned().collect();
        if obsolete.is_empty() {
            return Ok(0);
        }
        self.cache.retain(|name| !obsolete.contains(name));
        self.expect_sentinel()?;
        for name in obsolete.iter().take(count_max) {
            // An object at the previous location stays there, but its copy at this one must go.
            let here = name.strip_prefix(PREVIOUS).unwrap_or(name);
            if self.owns(here) {
                self.store.delete(here).map_err(|cause| self.unavailable(cause))?;
            }
            self.lock().objects.remove(name);
        }
        Ok(obsolete.len().saturating_sub(count_max))
    }

    /// Returns the objects that may hold events of players with these tokens and that are not among the view's
    /// segments: replaced segments, uploads in progress, and segments of other shards from before a split.
    ///
    /// Returns `None` until [`ColdTier::find_leftovers`] has succeeded.
    pub fn copies(&self, view: &View, tokens: &[Token]) -> Result<Option<HashSet<Arc<str>>>> {
        let game = GameId(view.state().game);
        let sources = view.sources()?;
        let may_hold = |name: &&Arc<str>| {
            let scope = ObjectScope::of(name).filter(|scope| scope.game == game);
            scope.is_some_and(|scope| tokens.iter().any(|token| scope.tokens.contains(&token.0)))
        };
        let (live, names) = {
            let registry = self.lock();
            if !registry.is_listed {
                return Ok(None);
            }
            let name = |source: &Source| match source {
                Source::Segment(segment) if segment.rows > 0 => {
                    Some(registry.markers.get(&(view.keyspace(), SegmentId(segment.id)))?.as_ref().ok()?.name.clone())
                }
                _ => None,
            };
            let live: HashSet<_> = sources.iter().filter_map(name).collect();
            (live, registry.objects.keys().cloned().collect::<Vec<_>>())
        };
        Ok(Some(names.iter().filter(|name| !live.contains(*name)).filter(may_hold).cloned().collect()))
    }
}

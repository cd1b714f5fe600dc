//! Applies the commands of a [recount](super).

use galoo_proto::{
    command::{Outcome, PropertyKinds, Recount, recount::RecountedColumn},
    record,
};

use crate::{
    Result,
    columns::IdGroup,
    engine::Family,
    key,
    properties::{Kinds, Profile},
    shard::{apply_batch::ApplyBatch, done},
};

impl ApplyBatch {
    /// Begins a recount, or stores its results unless another one has begun since.
    pub(crate) fn recount_catalogs(&mut self, recount: Recount) -> Result<Outcome> {
        if recount.recounted_hlc != 0 {
            self.state.recounted_hlc = self.state.recounted_hlc.max(recount.recounted_hlc);
            return Ok(done(true));
        }
        if recount.begun_hlc == 0 {
            self.state.recount_hlc = self.hlc.0;
            return Ok(done(true));
        }
        if recount.begun_hlc != self.state.recount_hlc {
            return Ok(done(false));
        }

        for PropertyKinds { name, kinds } in &recount.properties {
            let Some(stored) = self.properties.get(name).copied() else { continue };
            let noted = if stored.recount_hlc == recount.begun_hlc { stored.noted_kinds } else { 0 };
            let live_kinds = Some(Profile::from_bits(*kinds).with(Profile::from_bits(noted)).bits());
            self.store_property(name, record::Property { live_kinds, ..stored });
        }
        recount.columns.iter().try_for_each(|column| self.recount_column(column))?;
        self.recount_names(&recount)?;
        if recount.is_last {
            self.state.recount_hlc = 0;
        }
        Ok(done(true))
    }

    fn recount_names(&mut self, recount: &Recount) -> Result<()> {
        self.learn_properties(&recount.found_properties)?;
        if recount.has_all_properties {
            self.state.has_all_properties = true;
            self.state.properties_revision += 1;
        }

        let is_unwritten = |stored: &record::Property| stored.recount_hlc != recount.begun_hlc;
        for name in &recount.dead_properties {
            if self.properties.get(name).is_some_and(is_unwritten) {
                self.unlist_property(name);
            }
        }
        for hash in &recount.dead_hashes {
            let stored = self.unlisted_property(hash)?.filter(is_unwritten);
            self.store_unlisted(hash, stored, None);
        }
        Ok(())
    }

    fn recount_column(&mut self, recounted: &RecountedColumn) -> Result<()> {
        let key = key::in_keyspace(self.keyspace, &recounted.key);
        let Some((group, (family, qualifier))) = key::parse_column(&key) else { return Ok(()) };
        let Some(stored) = self.stored_column(&key)? else { return Ok(()) };
        let found = u8::try_from(recounted.kinds).map_or(Kinds::ALL, Kinds);
        let live_kinds = found.with(stored.noted_since(self.state.recount_hlc));
        let column = stored.with_live_kinds(live_kinds);
        if !recounted.is_removed || live_kinds != Kinds::default() {
            self.set(Family::Meta, key, column.encode());
            return Ok(());
        }

        // The columns from before shard format 12 belong to `players`.
        let removed = key::removed_column(self.keyspace, group.unwrap_or(IdGroup::PLAIN), &family, &qualifier);
        let earlier = self.stored_column(&removed)?;
        if earlier.is_some() || !recounted.leaves_no_hash {
            self.set(Family::Meta, removed, earlier.map_or(column, |earlier| earlier.with(column)).encode());
        }
        self.unset(Family::Meta, key);
        self.state.removed_column_hlc = self.hlc.0;
        Ok(())
    }
}

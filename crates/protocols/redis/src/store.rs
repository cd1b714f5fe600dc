//! A synchronous transaction on a snapshot of a few rows.
//!
//! Commands read and change keys through a [`Context`]. It sees its own changes, undoes those of a failed command, and
//! finally yields mutations. It performs no writes itself, so the caller can discard it and evaluate again.

mod collection;
mod entry;
mod headers;
pub(crate) mod layout;
mod listing;
mod overflow;
mod overlay;

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use bytes::Bytes;
use galoo_node::service::RowSnapshot;
use galoo_proto::{
    limits::{CELL_BYTES_MAX, QUALIFIER_BYTES_MAX},
    value::Mutation,
};

pub(crate) use self::{
    collection::Collection,
    listing::{Listings, Pattern},
};
use self::{
    entry::{Entry, Layer},
    layout::{Header, VALUE},
    overlay::{Change, Changes, Source},
};
use crate::{
    command::Command,
    database::{SMALL_BYTES_MAX, Services},
    limits::{LARGE_WRITE_BYTES_MAX, PLAYERS_MAX, PUBLISHED_BYTES_MAX, WRITE_BYTES_MAX},
    reply::{Error, Reply},
};

/// A lower bound of the size that the change of a cell adds to a commit.
const CELL_CHANGE_BYTES_MIN: usize = 40;
/// The approximate stored size of a header, without its key.
const KEY_OVERHEAD_BYTES: usize = 64;
/// The most pages of an empty collection that are deleted one by one.
const DELETED_PAGES_MAX: usize = 32;

/// The type of a key. The order is persisted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    String,
    Hash,
    List,
    Set,
    SortedSet,
    Stream,
}

impl Kind {
    const ALL: [Self; 6] = [Self::String, Self::Hash, Self::List, Self::Set, Self::SortedSet, Self::Stream];

    /// Returns the name that `TYPE` reports.
    pub fn name(self) -> &'static str {
        ["string", "hash", "list", "set", "zset", "stream"][self as usize]
    }
}

/// The state of a key before the current command changed it.
enum Undo {
    Header { header: Option<Header>, changed_by: u64, is_in_overflow: bool },
    Cell { layer: Layer, qualifier: String, change: Option<Change> },
    Family { layer: Layer, changes: Changes },
}

/// The consequences of commands outside the stored keys. They follow once the commands have taken effect.
#[derive(Default)]
pub(crate) struct Effects {
    /// The channel and the content of each published message, in order.
    pub messages: Vec<(Bytes, Bytes)>,
    /// The database and the name of each changed key that a blocking command may be waiting for.
    pub ready_keys: Vec<(u8, Bytes)>,
}

/// The state outside the rows that an evaluation depends on.
#[derive(Clone)]
pub(crate) struct Environment {
    pub services: Arc<Services>,
    /// The time of the snapshot in Unix milliseconds.
    pub now_ms: u64,
    /// The families that the game's invariants cover.
    pub invariant_families: Vec<String>,
    /// Those of them that have conserved cells.
    pub conserved_families: Vec<String>,
    pub listings: Listings,
}

/// The keys that commands read and change.
pub(crate) struct Context {
    source: Source,
    services: Arc<Services>,
    now_ms: u64,
    invariant_families: Vec<String>,
    conserved_families: Vec<String>,
    is_small: bool,
    database: u8,
    /// The position in `entries` of each open key, by its database followed by its name.
    indexes: HashMap<Vec<u8>, usize>,
    entries: Vec<Entry>,
    /// The number of the current command, from 1.
    command: u64,
    undo: Vec<(usize, Undo)>,
    write_bytes: usize,
    /// Whether the changes may exceed [`WRITE_BYTES_MAX`].
    may_write_much: bool,
    /// An upper bound of the number of cells that the commands add to public families.
    public_cells: u64,
    is_full: bool,
    /// The error of [`Self::abort`].
    aborted: Option<String>,
    messages: Vec<(Bytes, Bytes)>,
    message_bytes: usize,
    listings: Listings,
    missing_listing: Option<Pattern>,
}

impl Context {
    /// Starts a transaction that may read `read_bytes_max` from the snapshot. `None` stands for empty rows.
    pub fn new(rows: Option<RowSnapshot>, environment: Environment, read_bytes_max: usize) -> Self {
        Self {
            source: Source::new(rows, read_bytes_max),
            services: environment.services,
            now_ms: environment.now_ms,
            invariant_families: environment.invariant_families,
            conserved_families: environment.conserved_families,
            is_small: read_bytes_max <= SMALL_BYTES_MAX,
            database: 0,
            indexes: HashMap::new(),
            entries: Vec::new(),
            command: 1,
            undo: Vec::new(),
            write_bytes: 0,
            may_write_much: read_bytes_max > SMALL_BYTES_MAX,
            public_cells: 0,
            is_full: false,
            aborted: None,
            messages: Vec::new(),
            message_bytes: 0,
            listings: environment.listings,
            missing_listing: None,
        }
    }

    pub fn services(&self) -> &Arc<Services> {
        &self.services
    }

    /// Returns whether this is the first evaluation, which may occupy an async thread and must be quick.
    ///
    /// If it exceeds a limit or is aborted, a second one follows on a blocking thread.
    pub fn is_small(&self) -> bool {
        self.is_small
    }

    /// Returns the database of the keys that commands name.
    pub fn database(&self) -> u8 {
        self.database
    }

    pub fn select(&mut self, database: u8) {
        self.database = database;
    }

    /// Discards the current command, script or transaction as a whole, like a size limit.
    pub fn abort(&mut self, error: Error) {
        self.aborted.get_or_insert_with(|| error.to_string());
    }

    /// Counts work towards the limit of reads, as if the command had read `bytes`.
    pub fn spend(&mut self, bytes: usize) -> Result<(), Error> {
        self.source.spend(bytes)
    }

    /// Queues a message, which is sent once the commands have taken effect.
    pub fn publish(&mut self, channel: Bytes, message: Bytes) -> Result<(), Error> {
        const TOO_LARGE: Error = Error::fixed("ERR a script or transaction can publish at most 16 MiB");
        self.message_bytes += size_of::<(Bytes, Bytes)>() + channel.len() + message.len();
        if self.message_bytes > PUBLISHED_BYTES_MAX {
            self.abort(TOO_LARGE);
            return Err(TOO_LARGE);
        }
        self.messages.push((channel, message));
        Ok(())
    }

    /// Returns the time of the snapshot in Unix milliseconds.
    pub fn now_ms(&self) -> u64 {
        self.now_ms
    }

    /// Runs a command whose arity has been checked. If it fails, it has changed nothing.
    ///
    /// A handler that changes no key itself may run further commands. Their changes stay even if it then fails.
    pub fn run(&mut self, command: &Command, args: &[Bytes]) -> Result<Reply, Error> {
        let write_bytes = self.write_bytes;
        let result = (command.run)(self, args).and_then(|reply| self.finish_command().map(|()| reply));
        while let Some((index, undo)) = self.undo.pop().filter(|_| result.is_err()) {
            let entry = &mut self.entries[index];
            match undo {
                Undo::Header { header, changed_by, is_in_overflow } => {
                    entry.header = header;
                    entry.changed_by = changed_by;
                    entry.is_header_in_overflow = is_in_overflow;
                }
                Undo::Cell { layer, qualifier, change } => drop(entry.layer(layer).replace(&qualifier, change)),
                Undo::Family { layer, changes } => entry.layer(layer).changes = changes,
            }
            self.write_bytes = write_bytes;
        }
        self.undo.clear();
        self.command += 1;
        result
    }

    /// Deletes the keys that the command left empty.
    fn finish_command(&mut self) -> Result<(), Error> {
        let changed = self.undo.iter().filter(|(_, undo)| matches!(undo, Undo::Header { .. }));
        for index in changed.map(|(index, _)| *index).collect::<Vec<_>>() {
            if self.kind_at(index)?.is_none() {
                self.delete_empty(index)?;
                self.entries[index].adopt_public_cells(&mut self.source)?;
            }
            self.choose_header_family(index)?;
        }
        self.check_overflow_bytes()?;
        self.check_write_bytes()
    }

    /// Deletes a key without elements.
    ///
    /// Deleting a family visits every cell that it has had within the history period. A queue that often runs empty
    /// would pay for all earlier jobs each time, so only the remaining pages are deleted.
    fn delete_empty(&mut self, index: usize) -> Result<(), Error> {
        let Some(kind) = self.header(index).map(Header::kind) else { return Ok(()) };
        let pages = match kind {
            Kind::Set if self.header(index).is_some_and(|header| header.numbers.is_empty()) => Vec::new(),
            Kind::Set | Kind::SortedSet | Kind::Stream => {
                self.cells(index, kind, layout::PAGE_RANGE, DELETED_PAGES_MAX + 1)?
            }
            Kind::String | Kind::Hash | Kind::List => Vec::new(),
        };
        if self.has_overflow(index) || pages.len() > DELETED_PAGES_MAX {
            return self.delete_at(index);
        }
        for (qualifier, _) in pages {
            self.record(index, Layer::Ordinary(kind), qualifier, None);
        }
        self.entries[index].header = None;
        Ok(())
    }

    /// Returns the limit that a command has hit, if any. It may succeed without the commands before it.
    pub fn exceeded_limit(&self) -> Option<Error> {
        (self.source.is_exhausted.then_some(Error::READ_TOO_LARGE))
            .or((self.source.players.len() > PLAYERS_MAX).then_some(Error::TOO_MANY_KEYS))
            .or(self.is_full.then(|| self.write_limit().1))
            .or(self.aborted.clone().map(|text| Error::Command(text.into())))
    }

    /// Returns the players whose rows the commands have read, which include all that they have changed.
    pub fn take_players(&mut self) -> BTreeSet<String> {
        std::mem::take(&mut self.source.players)
    }

    /// Returns the effects of all commands.
    pub fn take_effects(&mut self) -> Effects {
        let is_awaited = |entry: &Entry| match entry.header.as_ref().map(Header::kind) {
            Some(Kind::List | Kind::SortedSet | Kind::Stream) => true,
            // The readers of a consumer group fail when its stream is deleted.
            _ => entry.was_stream,
        };
        let ready_keys = (self.indexes.iter())
            .filter(|(_, index)| self.entries[**index].changed_by != 0 && is_awaited(&self.entries[**index]))
            .map(|(name, _)| (name[0], Bytes::copy_from_slice(&name[1..])))
            .collect();
        Effects { messages: std::mem::take(&mut self.messages), ready_keys }
    }

    /// Ends a command or transaction. Returns whether another one may share its commit, which then has the usual limit.
    pub fn end_unit(&mut self) -> bool {
        self.may_write_much = false;
        !self.has_changes() || self.write_bytes + self.source.players_bytes <= WRITE_BYTES_MAX
    }

    /// Returns an upper bound of the encoded size of the changes.
    pub fn write_bytes(&self) -> usize {
        self.write_bytes
    }

    /// Returns whether a command has changed a key.
    pub fn has_changes(&self) -> bool {
        self.write_bytes > 0
    }

    /// Returns whether a command has changed a key whose public family is one of `families`.
    pub fn has_changed_any(&self, families: &[String]) -> bool {
        let changed = self.entries.iter().filter(|entry| entry.changed_by != 0);
        changed.filter_map(|entry| entry.public.as_ref()).any(|public| families.contains(&public.family))
    }

    /// Returns the changes of all commands, by player.
    pub fn into_mutations(self) -> BTreeMap<String, Vec<Mutation>> {
        let mut mutations = BTreeMap::<_, Vec<_>>::new();
        let mut added_headers = BTreeMap::<&str, i64>::new();
        for entry in self.entries.iter().filter(|entry| entry.changed_by != 0 && entry.is_header_in_overflow) {
            *added_headers.entry(&entry.private.player).or_default() += entry.added_overflow_headers();
        }
        for (player, added) in added_headers.into_iter().filter(|(_, added)| *added != 0) {
            let stored = self.source.overflow_keys[player];
            mutations.insert(player.to_owned(), headers::count_mutations(stored, added).collect());
        }

        for entry in self.entries.into_iter().filter(|entry| entry.changed_by != 0) {
            let of_player = mutations.entry(entry.private.player.clone()).or_default();
            entry.mutations(self.now_ms, of_player);
        }
        mutations
    }

    /// Returns the type of a key, or `None` if it does not exist.
    pub fn kind(&mut self, key: &[u8]) -> Result<Option<Kind>, Error> {
        let index = self.open(key)?;
        self.kind_at(index)
    }

    /// Opens a collection, which is empty if the key does not exist. Fails with WRONGTYPE if it has another type.
    pub fn collection(&mut self, key: &[u8], kind: Kind) -> Result<Collection<'_>, Error> {
        let key = self.open_as(key, kind)?;
        Ok(Collection { context: self, key, kind })
    }

    /// Returns a string. Fails with WRONGTYPE if the key has another type.
    pub fn string(&mut self, key: &[u8]) -> Result<Option<Bytes>, Error> {
        let index = self.open_as(key, Kind::String)?;
        self.cell(index, Kind::String, VALUE)
    }

    /// Replaces a key of any type with a string, and keeps its expiry.
    pub fn set_string(&mut self, key: &[u8], value: Bytes) -> Result<(), Error> {
        let index = self.open(key)?;
        let expires_ms = self.header(index).and_then(|header| header.expires_ms);
        self.header_mut(index, Kind::String).expires_ms = expires_ms;
        self.set_cell(index, Kind::String, VALUE.to_owned(), Some(value))
    }

    /// Deletes a key of any type with its expiry, at constant cost. Returns whether it existed.
    pub fn delete(&mut self, key: &[u8]) -> Result<bool, Error> {
        let index = self.open(key)?;
        let existed = self.kind_at(index)?.is_some();
        self.delete_at(index)?;
        self.purge(key)?;
        Ok(existed)
    }

    /// Deletes the stored remains of a key that has expired, or whose cells another client has deleted.
    pub fn purge(&mut self, key: &[u8]) -> Result<(), Error> {
        let index = self.open(key)?;
        let entry = &self.entries[index];
        if entry.changed_by == 0 && entry.is_stale {
            self.touch(index);
        }
        Ok(())
    }

    /// Returns the expiry time of a key in Unix milliseconds, or `None` if it has none or does not exist.
    pub fn expiry(&mut self, key: &[u8]) -> Result<Option<u64>, Error> {
        let index = self.open(key)?;
        Ok(self.header(index).and_then(|header| header.expires_ms))
    }

    /// Sets or removes the expiry time of a key, if it exists. A time that has passed deletes the key.
    pub fn set_expiry(&mut self, key: &[u8], expires_ms: Option<u64>) -> Result<(), Error> {
        let index = self.open(key)?;
        let Some(kind) = self.kind_at(index)? else { return Ok(()) };
        if expires_ms.is_some_and(|expires_ms| expires_ms <= self.now_ms) {
            return self.delete_at(index);
        }
        self.put_expiry(index, kind, expires_ms)?;
        if kind == Kind::String {
            // The value's TTL changes only if it is written.
            let value = self.cell(index, kind, VALUE)?;
            self.set_cell(index, kind, VALUE.to_owned(), value)?;
        }
        Ok(())
    }

    /// Returns whether a key exists in a database.
    pub fn exists_in(&mut self, database: u8, key: &[u8]) -> Result<bool, Error> {
        let index = self.open_in(database, key)?;
        Ok(self.kind_at(index)?.is_some())
    }

    /// Replaces the key `to` in `database` with a copy of another key, `from`, including its expiry.
    pub fn copy(&mut self, from: &[u8], database: u8, to: &[u8]) -> Result<(), Error> {
        let (source, target) = (self.open(from)?, self.open_in(database, to)?);
        let header = self.header(source).cloned().ok_or(Error::NO_SUCH_KEY)?;
        let kind = header.kind();
        self.check_cell_count(header.len)?;
        self.delete_at(target)?;
        match kind {
            Kind::String => {
                let value = self.cell(source, kind, VALUE)?;
                self.set_cell(target, kind, VALUE.to_owned(), value)?;
            }
            // The fields have other qualifiers in a public family than in a private one.
            Kind::Hash => {
                for (field, value) in self.collection(from, kind)?.scan(std::ops::Bound::Unbounded, usize::MAX)? {
                    Collection { context: self, key: target, kind }.put(&field, value)?;
                }
            }
            Kind::List | Kind::Set | Kind::SortedSet | Kind::Stream => {
                // The pages and numbers of a set are its random draws, which a copy must not repeat.
                let has_pages = kind != Kind::Set;
                for range in [layout::element_range(false)].into_iter().chain(has_pages.then_some(layout::PAGE_RANGE)) {
                    for (qualifier, value) in self.cells(source, kind, range, usize::MAX)? {
                        self.set_cell(target, kind, qualifier, Some(value))?;
                    }
                }
                let copied = self.header_mut(target, kind);
                copied.len = header.len;
                copied.numbers = if has_pages { header.numbers } else { Vec::new() };
            }
        }
        self.put_expiry(target, kind, header.expires_ms)
    }

    /// Stores a key's expiry time, unless the key has conserved cells, whose deletion would change their sum.
    fn put_expiry(&mut self, index: usize, kind: Kind, expires_ms: Option<u64>) -> Result<(), Error> {
        let public = self.entries[index].public.as_ref().filter(|_| matches!(kind, Kind::Hash | Kind::String));
        if let Some(public) =
            public.filter(|public| expires_ms.is_some() && self.conserved_families.contains(&public.family))
        {
            return Err(Error::new(format_args!("family {} has conserved cells, which cannot expire", public.family)));
        }
        self.header_mut(index, kind).expires_ms = expires_ms;
        Ok(())
    }

    /// Estimates the size of a key's names and values from up to `samples` elements, or returns `None` if it is absent.
    pub fn estimate_bytes(&mut self, key: &[u8], samples: usize) -> Result<Option<u64>, Error> {
        let Some(kind) = self.kind(key)? else { return Ok(None) };
        let content = if kind == Kind::String {
            self.string(key)?.map_or(0, |value| value.len() as u64)
        } else {
            self.collection(key, kind)?.estimate_bytes(samples)?
        };
        Ok(Some((KEY_OVERHEAD_BYTES + key.len()) as u64 + content))
    }

    /// Returns a number that changes with the key, for `WATCH`. Returns `None` if a command here has changed the key.
    pub fn fingerprint(&mut self, key: &[u8]) -> Result<Option<u64>, Error> {
        let index = self.open(key)?;
        let entry = &mut self.entries[index];
        (entry.changed_by == 0).then(|| entry.fingerprint(&mut self.source)).transpose()
    }

    fn open(&mut self, key: &[u8]) -> Result<usize, Error> {
        self.open_in(self.database, key)
    }

    fn open_in(&mut self, database: u8, key: &[u8]) -> Result<usize, Error> {
        let name = [&[database], key].concat();
        if let Some(index) = self.indexes.get(&name) {
            return Ok(*index);
        }
        self.entries.push(Entry::load(&mut self.source, database, key, self.now_ms)?);
        self.indexes.insert(name, self.entries.len() - 1);
        Ok(self.entries.len() - 1)
    }

    fn open_as(&mut self, key: &[u8], kind: Kind) -> Result<usize, Error> {
        let index = self.open(key)?;
        let has_other_type = self.header(index).is_some_and(|header| header.kind() != kind);
        if has_other_type && self.kind_at(index)?.is_some() { Err(Error::WRONG_TYPE) } else { Ok(index) }
    }

    fn kind_at(&mut self, index: usize) -> Result<Option<Kind>, Error> {
        let Some(kind) = self.header(index).map(Header::kind) else { return Ok(None) };
        // A key has a header and no content only during a command that changes it.
        let is_empty = self.entries[index].changed_by == self.command && self.is_empty(index, kind)?;
        Ok((!is_empty).then_some(kind))
    }

    fn delete_at(&mut self, index: usize) -> Result<(), Error> {
        if let Some(kind) = self.header(index).map(Header::kind) {
            self.clear(index, kind);
            self.entries[index].header = None;
        }
        self.check_write_bytes()
    }

    fn header(&self, index: usize) -> Option<&Header> {
        self.entries[index].header.as_ref()
    }

    /// Returns the header for a change, after creating the key or replacing one of another type.
    fn header_mut(&mut self, index: usize, kind: Kind) -> &mut Header {
        self.touch(index);
        if let Some(other) = self.entries[index].header.take_if(|header| header.kind() != kind) {
            self.clear(index, other.kind());
        }
        self.entries[index].header.get_or_insert_with(|| Header::new(kind))
    }

    /// Marks a key as changed by the current command.
    fn touch(&mut self, index: usize) {
        let (entry, command) = (&self.entries[index], self.command);
        if entry.changed_by != command {
            let is_in_overflow = entry.is_header_in_overflow;
            self.undo.push((
                index,
                Undo::Header { header: entry.header.clone(), changed_by: entry.changed_by, is_in_overflow },
            ));
            self.change(index, |entry| entry.changed_by = command);
        }
    }

    /// Changes an entry and keeps `write_bytes` up to date.
    fn change<T>(&mut self, index: usize, change: impl FnOnce(&mut Entry) -> T) -> T {
        let entry = &mut self.entries[index];
        self.write_bytes -= entry.write_bytes();
        let result = change(entry);
        self.write_bytes += entry.write_bytes();
        result
    }

    /// Returns the most bytes that the commands may write, and the error beyond that.
    fn write_limit(&self) -> (usize, Error) {
        if self.may_write_much {
            (LARGE_WRITE_BYTES_MAX, Error::LARGE_WRITE_TOO_LARGE)
        } else {
            (WRITE_BYTES_MAX, Error::WRITE_TOO_LARGE)
        }
    }

    fn check_write_bytes(&mut self) -> Result<(), Error> {
        if self.has_changes() { self.check_fits(self.write_bytes + self.source.players_bytes) } else { Ok(()) }
    }

    /// Fails like [`Self::check_write_bytes`] if changing `count` cells cannot fit, before the command reads them.
    fn check_cell_count(&mut self, count: u64) -> Result<(), Error> {
        self.check_fits(count as usize * CELL_CHANGE_BYTES_MIN)
    }

    fn check_fits(&mut self, bytes: usize) -> Result<(), Error> {
        let (bytes_max, error) = self.write_limit();
        self.is_full |= bytes > bytes_max;
        if bytes > bytes_max { Err(error) } else { Ok(()) }
    }

    /// Deletes the content of a key. A string owns only one cell of its family.
    fn clear(&mut self, index: usize, kind: Kind) {
        self.touch(index);
        if kind == Kind::String {
            self.record(index, Layer::Ordinary(kind), VALUE.to_owned(), None);
        } else {
            self.clear_layer(index, Layer::Ordinary(kind));
        }
        if self.entries[index].overflow.is_some() {
            self.clear_layer(index, Layer::Overflow);
        }
        if let Some(header) = &mut self.entries[index].header {
            header.overflow_bytes = None;
        }
    }

    fn clear_layer(&mut self, index: usize, layer: Layer) {
        let changes =
            self.change(index, |entry| std::mem::replace(&mut entry.layer(layer).changes, Changes::cleared()));
        self.undo.push((index, Undo::Family { layer, changes }));
    }

    fn set_cell(&mut self, index: usize, kind: Kind, qualifier: String, value: Option<Bytes>) -> Result<(), Error> {
        if qualifier.len() > QUALIFIER_BYTES_MAX {
            return Err(Error::fixed("ERR the field is too long; the limit is 1024 bytes, or 509 if it is not UTF-8"));
        }
        if value.as_ref().is_some_and(|value| value.len() > CELL_BYTES_MAX) {
            return Err(Error::VALUE_TOO_LARGE);
        }
        self.header_mut(index, kind);
        if self.is_public(index, kind) {
            self.set_public_cell(index, kind, qualifier, value)?;
            return self.check_write_bytes();
        }
        if let Some(value) = &value {
            self.start_overflow_if_due(index, kind, value.len())?;
        }
        if self.has_overflow(index) {
            self.set_overflow_cell(index, kind, qualifier, value)?;
        } else {
            self.record(index, Layer::Ordinary(kind), qualifier, value);
        }
        self.check_write_bytes()
    }

    fn record(&mut self, index: usize, layer: Layer, qualifier: String, value: Option<Bytes>) {
        let command = self.command;
        let change =
            self.change(index, |entry| entry.layer(layer).replace(&qualifier, Some(Change { value, command })));
        // Only the first change by a command is logged, so rewriting a page many times takes no more memory.
        if change.as_ref().is_none_or(|change| change.command != command) {
            self.undo.push((index, Undo::Cell { layer, qualifier, change }));
        }
    }

    fn cell(&mut self, index: usize, kind: Kind, qualifier: &str) -> Result<Option<Bytes>, Error> {
        // Other clients may add a public cell that the overflow family has too, and theirs is the newer one.
        match self.overflow_cell(index, kind, qualifier)? {
            Some(value) if self.is_public(index, kind) => {
                Ok(self.entries[index].overlay(kind).get(&mut self.source, qualifier)?.or(Some(value)))
            }
            Some(value) => Ok(Some(value)),
            None => self.entries[index].overlay(kind).get(&mut self.source, qualifier),
        }
    }

    fn cells(
        &mut self,
        index: usize,
        kind: Kind,
        range: (&str, &str),
        count: usize,
    ) -> Result<Vec<(String, Bytes)>, Error> {
        let cells = self.entries[index].overlay(kind).scan(&mut self.source, range, count)?;
        if self.has_overflow(index) { self.merge_overflow(index, kind, range, count, cells) } else { Ok(cells) }
    }

    fn is_empty(&mut self, index: usize, kind: Kind) -> Result<bool, Error> {
        self.entries[index].is_empty(&mut self.source, kind)
    }

    fn is_public(&self, index: usize, kind: Kind) -> bool {
        self.entries[index].is_public(kind)
    }
}

#[cfg(test)]
impl Context {
    /// Returns a context on empty rows. Its time is 1,000 seconds after 1970.
    pub fn empty() -> Self {
        Self::new(
            None,
            Environment {
                services: Arc::default(),
                now_ms: 1_000_000,
                invariant_families: Vec::new(),
                conserved_families: Vec::new(),
                listings: Default::default(),
            },
            usize::MAX,
        )
    }

    pub fn read_bytes_left(&self) -> usize {
        self.source.bytes_left
    }

    /// Runs a command of the table, such as `&["HSET", "k", "f", "v"]`. Errors are returned as [`Reply::Error`].
    pub fn call(&mut self, args: &[impl AsRef<[u8]>]) -> Reply {
        let args: Vec<Bytes> = args.iter().map(|arg| Bytes::copy_from_slice(arg.as_ref())).collect();
        match crate::table::resolve(&args) {
            Ok(crate::table::Target::Keyed(command)) => self.run(command, &args).unwrap_or_else(Reply::from),
            Ok(_) => panic!("the command has no keys"),
            Err(error) => error.into(),
        }
    }

    /// Runs lines of the form `COMMAND ARGS => REPLY`, where the reply is in RESP2 with spaces for line ends.
    pub fn check(&mut self, script: &str) {
        for line in script.lines().map(str::trim).filter(|line| !line.is_empty()) {
            let (command, expected) = line.split_once(" => ").unwrap();
            let mut out = Vec::new();
            self.call(&command.split(' ').collect::<Vec<_>>()).encode(crate::reply::Protocol::Resp2, &mut out);
            assert_eq!(String::from_utf8(out).unwrap().replace("\r\n", " ").trim(), expected, "{command}");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_command_changes_nothing() {
        let mut context = Context::empty();
        context.check("SET a 1 PX 5 => +OK\nHSET h f 1 => :1");
        let (write_bytes, large) = (context.write_bytes, "x".repeat(CELL_BYTES_MAX + 1));
        let reply = context.call(&["MSET", "a", "2", "a", "3", "h", "2", "new", "2", "large", &large]);
        assert_eq!(reply, Error::VALUE_TOO_LARGE.into());
        context.check("MGET a new => *2 $1 1 $-1\nPTTL a => :5\nHGET h f => $1 1");
        assert_eq!(context.write_bytes, write_bytes);
        assert_eq!(context.into_mutations().keys().collect::<Vec<_>>(), ["a", "h"]);
    }

    #[test]
    fn the_changes_fit_in_one_request() {
        let mut context = Context::empty();
        assert!(context.end_unit());
        let mut count = 0;
        while context.call(&["SET", &format!("{{t}}{count:0500}"), "-9000000000000000000", "PX", "99999"]) == Reply::OK
        {
            count += 1;
        }
        assert!(count > 1_000 && context.exceeded_limit().is_some());
        let mutations = context.into_mutations().remove("t").unwrap();
        assert!(
            prost::Message::encoded_len(&galoo_proto::value::PlayerWrite { mutations, ..Default::default() })
                <= WRITE_BYTES_MAX
        );
    }
}

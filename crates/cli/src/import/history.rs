//! Finds the earlier imports of an input, compares each run with them, and records new runs before they are sent.
//!
//! [`galoo_import::manifest`] describes the records and makes the decisions. This module reads and writes the records.

use std::time::Duration;

use futures::future::try_join_all;
use galoo_client::Client;
use galoo_import::{
    identity::{self, Identity},
    input::Input,
    manifest::{self, Manifest, RunContent, RunRecord},
    mapper::Mapper,
};
use galoo_proto::ids::producer_group;
use tokio::{sync::mpsc, time::Instant};

use super::{Batch, CONFLICT_CAUSES, HOW_TO_STORE, refused};
use crate::Failure;

/// Maximum number of runs that are recorded together. Their records normally fit in one id.
pub(super) const RECORDED_TOGETHER_MAX: usize = 15;
/// Maximum time that a run waits for later runs to be recorded with.
const RECORD_DELAY: Duration = Duration::from_millis(200);

/// The advice for an input that a release with other rules has imported.
const HOW_TO_REPLACE: &str = "\
To replace the earlier import, repeat it with --undo first. To store only new lines, copy them to a file with another \
name. If the whole input is new, pass --source with a new name.";

/// The earlier imports of one input.
pub(super) struct History {
    client: Client,
    game: String,
    manifest: Manifest,
    /// Whether the input is new, although a file with the same name was imported before.
    pub(super) reuses_name: bool,
    /// Whether a release with other rules first imported the source.
    is_old: bool,
    /// The group of the most recently read page, and its records.
    page: (String, Vec<RunRecord>),
}

/// The sources with an input's name, and their markers.
struct Listing {
    /// The keys of the sources, except those in `undone`.
    sources: Vec<String>,
    /// The keys of the sources that were undone and not imported again.
    undone: Vec<String>,
    markers: Vec<String>,
    /// The name of an imported file that starts with the input's first event, although the input does not continue it.
    similar: Option<String>,
}

impl Listing {
    async fn read(client: &Client, game: &str, own_key: &str) -> Result<Self, Failure> {
        // A marker is registered before its source, so listing in this order finds the marker of every known source.
        let sources = client.list_producers(game, producer_group(own_key)).await?;
        let markers = client.list_producers(game, Manifest::of(own_key).marker_group()).await?;
        let (undone, sources): (Vec<String>, Vec<String>) = sources.into_iter().partition(|key| {
            let manifest = Manifest::latest(key, &markers);
            manifest.producer() != key.as_str() && !manifest.is_marked(&markers)
        });
        Ok(Self { sources, undone, markers, similar: None })
    }

    /// Reads the sources with the name of `input`. If it continues none of them, but is a file that was imported under
    /// another name, reads the sources with that name instead. Also returns the source that it continues.
    async fn of_input(client: &Client, game: &str, input: &Start) -> Result<(Self, Option<String>), Failure> {
        let mut own = Self::read(client, game, &input.own_key).await?;
        let continued = own.find(client, game, input).await?;
        let (None, Some(group), Some(first)) = (&continued, input.content_group(), &input.first) else {
            return Ok((own, continued));
        };
        for marker in client.list_producers(game, &group).await? {
            let name = manifest::name_in_marker(&marker);
            let other = Self::read(client, game, &Identity::of(&name, &[]).source_key()).await?;
            if let Some(key) = other.continued_by(client, game, first).await? {
                return Ok((other, Some(key)));
            }
            if other.sources.iter().any(|key| other.manifest(key).starts_in(&other.markers, first)) {
                own.similar = Some(name);
            }
        }
        Ok((own, None))
    }

    fn manifest(&self, key: &str) -> Manifest {
        Manifest::latest(key, &self.markers)
    }

    /// Returns the source that has the identity of an input.
    fn identify(&self, own_key: &str, name: &str, prefix: &[u8]) -> Option<String> {
        identify(&self.sources, own_key, name, prefix)
    }

    /// Returns whether a release with other rules first imported the source `key`.
    fn is_old(&self, key: &str) -> bool {
        !self.manifest(key).has_current_rules(&self.markers)
    }

    /// Returns the source whose recorded events `first`, the first batch of an input, has.
    async fn continued_by(&self, client: &Client, game: &str, first: &RunContent) -> Result<Option<String>, Failure> {
        for key in &self.sources {
            let manifest = self.manifest(key);
            if manifest.starts_in(&self.markers, first)
                && first.continues(&read_page(client, game, &manifest.page(0)).await?)
            {
                return Ok(Some(key.clone()));
            }
        }
        Ok(None)
    }

    /// Returns the source that `input` continues.
    async fn find(&self, client: &Client, game: &str, input: &Start) -> Result<Option<String>, Failure> {
        if let Some(key) = self.identify(&input.own_key, &input.name, &input.prefix) {
            return Ok(Some(key));
        }

        // A repair within the first MiB changes the file's identity, but not its recorded events.
        let Some(first) = &input.first else { return Ok(None) };
        self.continued_by(client, game, first).await
    }
}

/// The start of an input, by which an earlier import of it is recognized.
pub(super) struct Start {
    name: String,
    own_key: String,
    prefix: Vec<u8>,
    /// The first batch, unless the input is empty.
    first: Option<RunContent>,
    /// Whether the events have ids, so that an overlap with another file is harmless.
    has_ids: bool,
}

impl Start {
    pub(super) fn of(input: &Input) -> Result<Self, Failure> {
        let mut mapper = Mapper::new(&input.plan).map_err(refused)?;
        let first = input.first.as_ref().and_then(|run| mapper.map_run(run).into_iter().next());
        Ok(Self {
            name: input.name.clone(),
            own_key: input.own_key.clone(),
            prefix: input.prefix.to_vec(),
            first: first.map(|batch| batch.content),
            has_ids: input.plan.id_field().is_some(),
        })
    }

    /// Returns the group of the files that start alike, unless `--source` identifies the input.
    fn content_group(&self) -> Option<String> {
        Identity::parse(&self.own_key).and(self.first.as_ref()?.content_group())
    }
}

/// Returns the one of `keys` that has the identity of an input.
fn identify(keys: &[String], own_key: &str, name: &str, prefix: &[u8]) -> Option<String> {
    let own = keys.iter().find(|key| key.as_str() == own_key);
    own.cloned().or_else(|| identity::choose(keys, name, prefix))
}

/// Returns the manifest of the import that `input` would continue, or `None` if its import is already undone.
///
/// Unlike [`History::open`], it stores nothing.
pub(super) async fn find_import(client: &Client, game: &str, input: Start) -> Result<Option<Manifest>, Failure> {
    let (listing, continued) = Listing::of_input(client, game, &input).await?;
    let all = [listing.sources.as_slice(), listing.undone.as_slice()].concat();
    let closest = identify(&all, &input.own_key, &input.name, &input.prefix);
    let is_undone = closest.is_some_and(|key| listing.undone.contains(&key));

    // Otherwise a repeated undo would go on to the next import.
    if is_undone && listing.identify(&input.own_key, &input.name, &input.prefix).is_some() {
        return Err(refused(format_args!(
            "the import of {} is already undone, but a shorter file with that name and the same start was also \
             imported; to undo that import, pass that file",
            input.name
        )));
    }

    let key = match continued {
        Some(key) => key,
        None if is_undone => return Ok(None),
        None => {
            return Err(refused(format_args!(
                "{} was not imported into game {game}; an undo needs the content and the options of the import",
                input.name
            )));
        }
    };

    // An identity can fit another input, such as a file with the same name and content in another partition.
    // The events of an old source cannot be compared, because its release may have read the lines differently.
    let manifest = listing.manifest(&key);
    let records = read_page(client, game, &manifest.page(0)).await?;
    if !listing.is_old(&key) && input.first.is_some_and(|first| first.plan(&records).is_none()) {
        return Err(refused(format_args!(
            "the first events of {} differ from those that were imported; an undo needs the input and the options of \
             the import",
            input.name
        )));
    }
    Ok(Some(manifest))
}

impl History {
    /// Chooses the source to import under.
    ///
    /// # Errors
    /// An earlier release may have stored the input, and its records cannot show which lines.
    pub(super) async fn open(client: &Client, game: &str, input: Start) -> Result<Self, Failure> {
        let name = &input.name;
        let (listing, continued) = Listing::of_input(client, game, &input).await?;
        let manifest = listing.manifest(continued.as_ref().unwrap_or(&input.own_key));
        match &continued {
            Some(_) if manifest.is_marked(&listing.markers) => {}
            Some(_) => {
                return Err(refused(format_args!(
                    "Galoo 0.1.0 imported {name} without recording its lines, so this import stored \
                     nothing.\n{HOW_TO_REPLACE}"
                )));
            }
            // A repaired file is recognized by its events, which the rules of an old source may have made otherwise.
            None if listing.sources.iter().any(|key| listing.is_old(key)) => {
                return Err(refused(format_args!(
                    "an earlier version of Galoo imported another file named {name}, and this one may be an edited \
                     copy, so this import stored nothing.\n{HOW_TO_REPLACE} An undo needs the original file."
                )));
            }
            None if let Some(similar) = listing.similar.as_ref().filter(|_| !input.has_ids) => {
                return Err(refused(format_args!(
                    "{name} starts with the same event as {similar}, which was imported before, but is shorter or has \
                     been edited, so this import stored nothing.\n{HOW_TO_REPLACE} An undo needs the original file."
                )));
            }
            None => {
                for marker in manifest.rules_markers().into_iter().chain([manifest.marker(input.first.as_ref())]) {
                    client.register_producer(game, &marker).await?;
                }
            }
        }
        let first_name = Identity::parse(continued.as_ref().unwrap_or(&input.own_key)).map(|identity| identity.name);
        if let Some((group, name)) = input.content_group().zip(first_name) {
            client.register_producer(game, &manifest::content_marker(&group, &name)).await?;
        }
        Ok(Self {
            client: client.clone(),
            game: game.to_owned(),
            manifest,
            reuses_name: continued.is_none() && !listing.sources.is_empty(),
            is_old: continued.is_some_and(|key| listing.is_old(&key)),
            page: Default::default(),
        })
    }

    /// Returns the id of the main producer.
    pub(super) fn source(&self) -> &str {
        self.manifest.producer()
    }

    /// Passes the batches from `parsed` on to `recorded`, each after its record is stored and its repairs
    /// are separated. Fails at the first run that differs from an earlier import, after passing on the runs before it.
    pub(super) async fn record(
        mut self,
        mut parsed: mpsc::Receiver<Batch>,
        recorded: mpsc::Sender<Batch>,
    ) -> Result<(), Failure> {
        while let Some(batch) = parsed.recv().await {
            // Collect several runs for a short time, so that their records are stored together.
            let mut batches = vec![batch];
            let deadline = Instant::now() + RECORD_DELAY;
            while batches.len() < RECORDED_TOGETHER_MAX
                && let Ok(Some(batch)) = tokio::time::timeout_at(deadline, parsed.recv()).await
            {
                batches.push(batch);
            }

            let unchanged = self.record_together(&mut batches).await?;
            let edited = batches.get(unchanged).map(|batch| self.edited(batch));
            for batch in batches.into_iter().take(unchanged) {
                if recorded.send(batch).await.is_err() {
                    return Ok(());
                }
            }
            if let Some(failure) = edited {
                return Err(failure);
            }
        }
        Ok(())
    }

    /// Records the batches up to the first one that differs from an earlier import, and returns their number.
    async fn record_together(&mut self, batches: &mut [Batch]) -> Result<usize, Failure> {
        let manifest = &self.manifest;
        let (mut records, mut unchanged) = (Vec::new(), 0);
        for batch in batches {
            let group = manifest.page(batch.number);
            if self.page.0 != group {
                let stored = read_page(&self.client, &self.game, &group).await?;
                self.page = (group, stored);
            }
            let Some(plan) = batch.content.plan(&self.page.1) else { break };
            if !plan.repairs.is_empty() {
                let mut events = std::mem::take(&mut batch.events);
                batch.events = plan.main.iter().map(|index| std::mem::take(&mut events[*index])).collect();
                batch.repairs = plan.repairs.iter().map(|index| std::mem::take(&mut events[*index])).collect();
            }
            records.extend(plan.record);
            unchanged += 1;
        }
        let ids = manifest.ids(&records);
        let registrations: Vec<_> = ids.iter().map(|id| self.client.register_producer(&self.game, id)).collect();
        try_join_all(registrations).await?;
        Ok(unchanged)
    }

    fn edited(&self, batch: &Batch) -> Failure {
        let (first, last) = (batch.line_first, batch.line_last);
        if self.is_old {
            return Failure::Refused(format!(
                "lines {first} to {last} differ from what an earlier version of Galoo imported: this version reads \
                 them differently, or the input or the options have changed. This import stored nothing from line \
                 {first} on.\n{HOW_TO_REPLACE}"
            ));
        }
        Failure::Refused(format!(
            "lines {first} to {last} differ from an earlier import: their batch of {} was already used for different \
             content. {CONFLICT_CAUSES} The valid lines before line {first} are stored, and this import stored nothing \
             from that line on.\n{HOW_TO_STORE}",
            self.source()
        ))
    }
}

async fn read_page(client: &Client, game: &str, group: &str) -> Result<Vec<RunRecord>, Failure> {
    let ids = client.list_producers(game, group).await?;
    manifest::records(&ids).map_err(|error| Failure::Refused(error.to_string()))
}

//! Decides how the lines of an input become events: the product that exported it, its fields and its time format.
//!
//! The options come first, then a recognized [product](crate::vendor), then the [basic rules](crate::detect), and then
//! a wider list of names. Where the basic rules succeed, their choice stands and a rival field causes a warning. The
//! exception is a message class such as `track`, which they would take for the event type. Where they fail, a rival
//! field is an error.

mod times;

use std::{collections::BTreeMap, fmt};

pub(crate) use self::times::{SERIALS, TimeRule};
use crate::{
    aliases::{AliasEvent, AliasRule},
    detect::{DetectError, Detection, FieldReason, MappingOptions, detect, nearly_all, text_fits},
    fields::{FieldPath, Fields, Found, Role},
    json::Members,
    mapping::{shown, time_text},
    names, repair,
    sample::Sample,
    time_format::TimeFormat,
    time_zone::Zone,
    timestamp::TimeUnit,
    vendor::{
        AWS, MIXPANEL, MIXPANEL_DEVICE_PREFIX, MIXPANEL_LOGIN_FIELDS, PLAYFAB, PLAYFAB_ENTITY_TYPES, PLAYFAB_OWNER,
        VENDORS, Vendor, VendorOption, names_in_files,
    },
};

/// Number of invalid lines that never make detection fail while most lines are valid, such as a row of units.
const STRAY_LINES_MAX: usize = 2;

/// The command-line options that determine a plan.
#[derive(Debug, Clone, Default)]
pub struct PlanOptions {
    /// The options that name fields.
    pub fields: MappingOptions,
    /// `--time-format`.
    pub time_format: TimeFormat,
    /// `--time-zone`.
    pub time_zone: Option<Zone>,
    /// `--from`.
    pub vendor: VendorOption,
    /// `--event-type`. [`crate::input`] adds it to the lines.
    pub event_type: Option<String>,
    /// `--anonymous-id-field`.
    pub anonymous_id_field: Option<String>,
    /// `--no-aliases`.
    pub no_aliases: bool,
    /// The fields that come from partition directories. [`crate::input`] sets them.
    pub partition_columns: Vec<String>,
}

/// The fields for one role. In each line, the first one with a value counts.
#[derive(Debug, Clone)]
pub(crate) struct Chain {
    pub(crate) paths: Vec<FieldPath>,
    /// The index of the main field, which alone is removed from the properties.
    pub(crate) main: usize,
}

impl Chain {
    fn of(name: &str) -> Self {
        Self { paths: vec![FieldPath::from_name(name)], main: 0 }
    }

    pub(crate) fn name(&self) -> &str {
        self.paths[self.main].name()
    }

    /// Makes `path` the first fallback, unless it is the main field or precedes it.
    fn fall_back_to(&mut self, path: &FieldPath) {
        if self.paths[..=self.main].iter().all(|own| own.name() != path.name()) {
            self.paths.retain(|own| own.name() != path.name());
            self.paths.insert(self.main + 1, path.clone());
        }
    }

    /// Returns the value of each sampled line that has one.
    fn values<'a>(&'a self, sample: &'a Sample) -> Vec<Found<'a>> {
        let mut values = vec![None; sample.len()];
        for path in &self.paths {
            for (value, found) in values.iter_mut().zip(sample.values(path)).filter(|(value, _)| value.is_none()) {
                *value = found.filter(|found| !found.is_empty());
            }
        }
        values.into_iter().flatten().collect()
    }
}

/// A field in which a product's export has its own event id.
#[derive(Debug, Clone)]
pub(crate) struct ExportId {
    pub(crate) path: FieldPath,
    /// Whether the value alone identifies the event, without its type and time.
    pub(crate) is_unique: bool,
    is_sampled: bool,
}

/// How the lines of one input become events. Displays as one line per decision.
#[derive(Debug, Clone)]
pub struct Plan {
    /// The main fields and the reasons for them.
    pub detection: Detection,
    /// The product whose export the input is.
    pub vendor: Option<&'static Vendor>,
    /// Doubts about the choices, for the user.
    pub warnings: Vec<String>,
    /// The fields of each role, in the order of [`Role::ALL`].
    pub(crate) chains: [Chain; 3],
    pub(crate) time: TimeRule,
    pub(crate) zone: Option<Zone>,
    pub(crate) envelopes: Vec<FieldPath>,
    /// The fields for the event id if no option names one. In each line, the first one with a value counts.
    pub(crate) export_ids: Vec<ExportId>,
    /// `None` if the input yields no aliases.
    pub(crate) aliases: Option<AliasRule>,
    /// The fields that say whether a PlayFab event is about a player.
    pub(crate) entity_types: Vec<FieldPath>,
    /// The field with the player of a PlayFab character.
    pub(crate) character_owner: FieldPath,
    /// The error to report if no line has the field of `--id-field`. `None` unless the sample lacks that field.
    pub(crate) absent_id: Option<DetectError>,
    /// Whether the input is CSV, which a spreadsheet may have saved.
    pub is_table: bool,
    /// Whether a line in the format of sinks gives back its original event.
    pub(crate) reads_sinks: bool,
    /// Whether the lines are the elements of a JSON document.
    pub(crate) is_framed: bool,
}

impl Plan {
    /// Makes the plan for an input that starts with `lines`.
    ///
    /// # Errors
    /// See [`DetectError`].
    pub fn new(options: &PlanOptions, lines: &[&[u8]], is_table: bool) -> Result<Self, DetectError> {
        let basic = match detect(options.fields.clone(), lines.iter().copied()) {
            Err(error @ DetectError::FieldName(_)) => return Err(error),
            other => other.ok(),
        };
        let sample = Sample::new(lines, &Members::default());
        let mut planner = Planner {
            options,
            sample: &sample,
            basic: basic.as_ref(),
            vendor: None,
            anonymous_id: None,
            chosen: Vec::new(),
            warnings: Vec::new(),
        };
        planner.vendor = planner.vendor();
        planner.anonymous_id = planner.given_anonymous_id()?;
        let (mut player, why_player) = planner.choose(Role::Player)?;
        if let Some(path) = &planner.anonymous_id {
            player.fall_back_to(path);
            if path.name() == player.name() {
                let doubt = format!("--anonymous-id-field {} is the player field; specify --player-field", path.name());
                planner.warnings.push(doubt);
            }
        }
        let aliases = planner.alias_rule(&player).filter(|_| !options.no_aliases);
        let (time, why_time) = planner.choose(Role::Time)?;
        let (rule, why_unit) = times::choose(&mut planner, &time, is_table)?;
        let zone = options.time_zone;
        if zone.is_some() && !matches!(rule.unit, TimeUnit::Rfc3339 | TimeUnit::Ticks) {
            let (field, unit) = (time.name(), rule.unit);
            planner.warnings.push(format!("--time-zone has no effect: time field {field} counts {unit} in UTC"));
        }
        let (event_type, why_type) = planner.choose(Role::Type)?;
        planner.warnings.extend(similar_types(&event_type.values(&sample)));
        let export_ids = planner.export_ids();
        let id_field = options.fields.id_field.as_deref();
        let id_path = id_field.and_then(|name| planner.resolve_given(name));
        let is_checked = id_path.is_none() && sample.len() > 0;
        let absent_id = id_field.filter(|_| is_checked).map(|name| DetectError::Absent {
            role: Role::EventId,
            field: name.to_owned(),
            sampled: sample.len(),
            seen: sample.seen.clone(),
        });
        let Planner { vendor, warnings, .. } = planner;
        let resolved = |name: &str| {
            sample.resolve(name).filter(|_| !name.ends_with('*')).unwrap_or_else(|| FieldPath::from_name(name))
        };
        let has_entities = vendor.is_some_and(|vendor| vendor.name == PLAYFAB);
        let entity_types = PLAYFAB_ENTITY_TYPES.iter().filter(|_| has_entities).map(|name| resolved(name)).collect();
        let character_owner = resolved(PLAYFAB_OWNER);
        let fields = Fields {
            player: player.name().to_owned(),
            time: time.name().to_owned(),
            time_unit: rule.unit,
            event_type: event_type.name().to_owned(),
            event_id: id_path.as_ref().map(FieldPath::name).or(id_field).map(str::to_owned),
        };
        Ok(Self {
            detection: Detection { fields, why: [why_player, why_time, why_type], why_unit },
            vendor,
            warnings,
            chains: [player, time, event_type],
            time: rule,
            zone,
            envelopes: vendor.iter().flat_map(|vendor| vendor.envelopes).map(|name| resolved(name)).collect(),
            export_ids,
            aliases,
            entity_types,
            character_owner,
            absent_id,
            is_table,
            reads_sinks: options.vendor != VendorOption::None,
            is_framed: lines.first().is_some_and(|line| repair::opens_frame(&String::from_utf8_lossy(line))),
        })
    }

    /// Returns the field that supplies event ids: that of `--id-field`, or else the product's own if the sample has it.
    pub fn id_field(&self) -> Option<&str> {
        self.detection.fields.event_id.as_deref().or_else(|| self.export_id())
    }

    /// Returns whether an event without a player goes to a pseudo-player instead of being rejected.
    pub(crate) fn has_pseudo_players(&self) -> bool {
        self.vendor.is_some_and(|vendor| vendor.name == AWS)
    }

    fn export_id(&self) -> Option<&str> {
        self.export_ids.iter().find(|id| id.is_sampled).map(|id| id.path.name())
    }
}

impl fmt::Display for Plan {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(vendor) = self.vendor {
            writeln!(f, "export of: {}", vendor.name)?;
        }
        write!(f, "{}", self.detection)?;
        if let Some(field) = self.export_id() {
            write!(f, "\nid field: {field} (the export's own)")?;
        }
        if let Some(clock) = &self.time.clock {
            write!(f, "\ntime of day: {}", clock.name())?;
        }
        if let Some(zone) = self.zone {
            write!(f, "\ntimes without an offset: {zone}")?;
        }
        match self.time.format {
            TimeFormat::DayFirst => f.write_str("\ndates: day before month"),
            TimeFormat::MonthFirst => f.write_str("\ndates: month before day"),
            _ => Ok(()),
        }
    }
}

/// The state of [`Plan::new`].
struct Planner<'a> {
    options: &'a PlanOptions,
    sample: &'a Sample,
    basic: Option<&'a Detection>,
    vendor: Option<&'static Vendor>,
    /// The field of `--anonymous-id-field`.
    anonymous_id: Option<FieldPath>,
    /// The main fields of the roles decided so far.
    chosen: Vec<String>,
    warnings: Vec<String>,
}

impl Planner<'_> {
    fn is_partition(&self, name: &str) -> bool {
        self.options.partition_columns.iter().any(|column| column == name)
    }

    /// Finds the field that an option names. It may be a key of an envelope, which is a property once it is stored.
    fn resolve_given(&self, name: &str) -> Option<FieldPath> {
        self.sample.resolve(name).or_else(|| {
            let vendor = self.vendor?;
            vendor.envelopes.iter().find_map(|envelope| self.sample.resolve(&format!("{envelope}.{name}")))
        })
    }

    /// Finds the field of `--anonymous-id-field`.
    fn given_anonymous_id(&self) -> Result<Option<FieldPath>, DetectError> {
        let sampled = self.sample.len();
        let Some(name) = self.options.anonymous_id_field.as_deref().filter(|_| sampled > 0) else { return Ok(None) };
        let absent = || DetectError::AbsentAnonymousId { field: shown(name), sampled, seen: self.sample.seen.clone() };
        self.resolve_given(name).map(Some).ok_or_else(absent)
    }

    /// Returns where the lines have their anonymous ids: in the field of the option, or else in those of the product.
    fn alias_rule(&self, player: &Chain) -> Option<AliasRule> {
        if let Some(path) = &self.anonymous_id {
            return Some(AliasRule { fields: vec![path.clone()], ..AliasRule::default() });
        }

        // With another player field, anonymous lines are not stored under the product's anonymous ids.
        let vendor = self.vendor.filter(|vendor| !vendor.anonymous_ids.is_empty())?;
        let own = self.vendor_chain(vendor, Role::Player)?;
        if self.options.fields.player_field.is_some() || own.name() != player.name() {
            return None;
        }
        let path = |name: &str| self.sample.resolve(name).unwrap_or_else(|| FieldPath::from_name(name));
        let resolved = |names| -> Vec<FieldPath> { names_in_files(names).map(path).collect() };
        let events = vendor.alias_events().iter();
        let events = events.map(|&[event_type, from, to]| AliasEvent { event_type, from: path(from), to: path(to) });
        let fields = resolved(vendor.anonymous_ids);
        let mut rule = AliasRule { fields, events: events.collect(), ..AliasRule::default() };
        if vendor.name == MIXPANEL {
            rule.login_fields = resolved(MIXPANEL_LOGIN_FIELDS);
            rule.prefix = Some(MIXPANEL_DEVICE_PREFIX);
        }
        Some(rule)
    }

    /// Returns the product's id fields, unless an option names one.
    fn export_ids(&self) -> Vec<ExportId> {
        let vendor = self.vendor.filter(|_| self.options.fields.id_field.is_none());
        let Some(vendor) = vendor else { return Vec::new() };
        let id = |name: &str, is_unique: bool| {
            let found = self.sample.resolve(name);
            let is_sampled = found.is_some();
            ExportId { path: found.unwrap_or_else(|| FieldPath::from_name(name)), is_unique, is_sampled }
        };
        let unique = vendor.unique_ids.iter().map(|name| id(name, true));
        let reusable = names_in_files(vendor.reusable_ids).map(|name| id(name, false));
        // PlayFab gives each attempt of a client another id of its own.
        if vendor.name == PLAYFAB { reusable.chain(unique).collect() } else { unique.chain(reusable).collect() }
    }

    fn basic_field(&self, role: Role) -> Option<&str> {
        let Fields { player, time, event_type, .. } = &self.basic?.fields;
        Some([player, time, event_type][role as usize])
    }

    /// Returns the product that `--from` names, or else the first one whose signature and fields the input has.
    fn vendor(&self) -> Option<&'static Vendor> {
        let matches = |vendor: &&Vendor| {
            let fits = |role: Role| {
                self.options.fields.given(role).is_some()
                    || self.vendor_chain(vendor, role).is_some_and(|chain| self.count_valid(role, &chain) > 0)
                    || (role == Role::Player && self.lacks_players(vendor))
            };
            // A file that has a usual player field of its own is not an export.
            let is_own = |name: &str| {
                self.options.fields.player_field.is_none()
                    && !self.is_partition(name)
                    && !vendor.fields[0].iter().any(|field| names::loose(field) == names::loose(name))
            };
            vendor.signatures.iter().any(|signature| signature.iter().all(|name| self.sample.has(name)))
                && Role::ALL.into_iter().all(fits)
                && !self.basic_field(Role::Player).is_some_and(is_own)
        };
        match self.options.vendor {
            VendorOption::Auto => VENDORS.iter().find(matches),
            VendorOption::None => None,
            VendorOption::Given(vendor) => Some(vendor),
        }
    }

    /// Returns whether `vendor` allows events without a player, and no sampled field has one.
    fn lacks_players(&self, vendor: &Vendor) -> bool {
        vendor.name == AWS
            && self.candidates(Role::Player).iter().all(|(_, _, lines)| *lines == 0)
            && self.account_id().is_none()
    }

    /// Returns a product's fields for `role`, or `None` if none of them occurs.
    fn vendor_chain(&self, vendor: &Vendor, role: Role) -> Option<Chain> {
        let names = names_in_files(vendor.fields[role as usize]);
        let found: Vec<_> = names.clone().map(|name| self.sample.resolve(name)).collect();
        let main = found.iter().position(Option::is_some)?;
        let paths = found.into_iter().zip(names).map(|(path, name)| path.unwrap_or_else(|| FieldPath::from_name(name)));
        Some(Chain { paths: paths.collect(), main })
    }

    /// Returns whether the choice of the basic rules for `role` stands although the input is an export of `vendor`.
    fn keeps_basic(&self, vendor: &Vendor, role: Role, chain: &Chain) -> bool {
        let Some(name) = self.basic_field(role).filter(|name| *name != chain.name()) else { return false };
        let is_class =
            |found: &Found<'_>| found.value().string().is_some_and(|text| vendor.message_classes.contains(&&*text));
        self.options.vendor == VendorOption::Auto
            && !self.is_partition(name)
            && !(role == Role::Type && Chain::of(name).values(self.sample).iter().any(is_class))
    }

    fn choose(&mut self, role: Role) -> Result<(Chain, FieldReason), DetectError> {
        let (sampled, seen) = (self.sample.len(), self.sample.seen.clone());
        let (chain, why) = if let Some(given) = self.options.fields.given(role) {
            let path = self.resolve_given(given).or_else(|| (sampled == 0).then(|| FieldPath::from_name(given)));
            let path = path.ok_or_else(|| DetectError::Absent { role, field: given.to_owned(), sampled, seen })?;
            (Chain::of(path.name()), FieldReason::Given)
        } else {
            let of_vendor = self.vendor.and_then(|vendor| {
                self.vendor_chain(vendor, role).filter(|chain| !self.keeps_basic(vendor, role, chain))
            });
            let chain = match of_vendor {
                Some(chain) => chain,
                None if role == Role::Player && self.vendor.is_some_and(|vendor| self.lacks_players(vendor)) => {
                    let doubt = "the first lines have no player; specify --player-field if a field names one";
                    self.warnings.push(doubt.to_owned());

                    // Lines after the sample may have a player.
                    let names = self.vendor.iter().flat_map(|vendor| vendor.fields[0]);
                    Chain { paths: names.map(|name| FieldPath::from_name(name)).collect(), main: 0 }
                }
                None if role == Role::Player => self.player_by_name()?,
                None if role == Role::Type
                    && let Some(chain) = self.tracked_event() =>
                {
                    chain
                }
                None => self.by_name(role)?,
            };
            let lines = self.count_valid(role, &chain);
            (chain, FieldReason::Fits { lines, sampled })
        };
        self.chosen.push(chain.name().to_owned());
        Ok((chain, why))
    }

    /// Chooses the player field by its name, or else the id of a platform's account.
    fn player_by_name(&mut self) -> Result<Chain, DetectError> {
        let warnings_before = self.warnings.len();
        let account = self.account_id();
        let chain = match self.by_name(Role::Player) {
            Err(error @ DetectError::Unknown { .. }) => return account.ok_or(error),
            other => other?,
        };
        let is_name = names::loose(chain.name()).ends_with("name") && self.warnings.len() == warnings_before;
        if let Some(account) = account.filter(|_| is_name) {
            let (field, account) = (chain.name(), account.name());
            self.warnings.push(format!(
                "player field {field} may be a display name, unlike {account}; specify --player-field to choose"
            ));
        }
        Ok(chain)
    }

    /// Returns the fields `event` and `type` if the latter has Segment's class `track`, which names no event.
    fn tracked_event(&self) -> Option<Chain> {
        let [event, class] = ["event", "type"].map(|name| self.sample.resolve(name));
        let (event, class) = (event?, class?);
        let is_tracked = self.sample.values(&class).flatten().any(|found| found.value().text == r#""track""#);
        is_tracked.then(|| Chain { paths: vec![event, class], main: 0 })
    }

    /// Returns the best field that has the name of an account id and is valid in nearly all lines.
    fn account_id(&self) -> Option<Chain> {
        let usual = names::tiers(Role::Player).iter().take(2).copied().flatten();
        usual
            .chain(names::PLATFORM)
            .flat_map(|name| self.sample.spellings(name))
            .filter(|name| Role::ALL.into_iter().all(|role| self.options.fields.given(role) != Some(name.as_str())))
            .map(|name| self.with_fallbacks(Role::Player, name))
            .find(|chain| is_nearly_all(self.count_valid(Role::Player, chain), self.sample.len()))
    }

    /// Chooses among the fields whose names suggest `role`.
    fn by_name(&mut self, role: Role) -> Result<Chain, DetectError> {
        let (sampled, seen) = (self.sample.len(), self.sample.seen.clone());
        let mut candidates = self.candidates(role);
        let is_enough = |lines: usize| is_nearly_all(lines, sampled);

        // A partition column needs a more specific name than the file's own fields. `date=` is only the day of a time.
        let own = candidates.iter().find(|(_, chain, lines)| is_enough(*lines) && !self.is_partition(chain.name()));
        let own_tier = own.map(|(tier, ..)| *tier);
        let is_outranked =
            |name: &str| self.is_partition(name) && own_tier.is_some_and(|own| Some(own) <= names::tier(role, name));
        candidates.retain(|(_, chain, _)| !is_outranked(chain.name()));

        let basic = self
            .basic_field(role)
            .filter(|name| !self.chosen.iter().any(|chosen| chosen == name) && !is_outranked(name));
        let (tier, chain) = match (basic, candidates.iter().find(|(_, _, lines)| is_enough(*lines))) {
            (Some(name), _) => (names::tier(role, name).unwrap_or(0), self.with_fallbacks(role, name)),
            (None, Some((tier, chain, _))) => (*tier, chain.clone()),
            (None, None) => {
                if let Some((_, chain, lines)) = candidates.iter().find(|(_, _, lines)| *lines > 0) {
                    return Err(DetectError::Rare {
                        role,
                        field: chain.name().to_owned(),
                        lines: *lines,
                        sampled,
                        seen,
                    });
                }
                // A field with the right name and unreadable values gets a more specific error.
                for (_, chain, _) in &candidates {
                    match (role, times::unreadable(chain, self.sample)) {
                        (Role::Player, _) if times::is_decimal(&chain.values(self.sample)) => return Ok(chain.clone()),
                        (Role::Time, Some(error)) => return Err(error),
                        _ => {}
                    }
                }
                return Err(if sampled == 0 {
                    DetectError::NoLines { role }
                } else {
                    DetectError::Unknown { role, sampled, seen }
                });
            }
        };
        let mut fields = vec![chain.name().to_owned()];
        for (other_tier, other, lines) in &candidates {
            if *other_tier <= tier && is_enough(*lines) && self.differ(role, &chain, other) {
                fields.push(other.name().to_owned());
            }
        }
        if fields.len() > 1 {
            let ambiguous = DetectError::Ambiguous { role, fields };
            if basic.is_none() {
                return Err(ambiguous);
            }
            self.warnings.push(format!("{ambiguous} (using {})", chain.name()));
        }
        Ok(chain)
    }

    /// Returns the unused fields whose names suggest `role`, best first, with their tier and number of valid lines.
    fn candidates(&self, role: Role) -> Vec<(usize, Chain, usize)> {
        let is_free = |name: &&String| {
            !self.chosen.contains(name)
                && Role::ALL.into_iter().all(|role| self.options.fields.given(role) != Some(name))
        };
        let mut candidates = Vec::new();
        for (tier, tier_names) in names::tiers(role).iter().enumerate() {
            for name in tier_names.iter().flat_map(|name| self.sample.spellings(name)).filter(is_free) {
                let chain = self.with_fallbacks(role, name);
                let lines = self.count_valid(role, &chain);
                candidates.push((tier, chain, lines));
            }
        }
        candidates
    }

    /// Returns the chain that starts with `name`. A player field falls back to the anonymous ids that the input has.
    fn with_fallbacks(&self, role: Role, name: &str) -> Chain {
        let mut chain = Chain::of(name);
        if role == Role::Player {
            let anonymous = names::ANONYMOUS.iter().filter_map(|name| self.sample.resolve(name));
            chain.paths.extend(anonymous.filter(|path| path.name() != name));
            if let Some(path) = &self.anonymous_id {
                chain.fall_back_to(path);
            }
        }
        chain
    }

    fn count_valid(&self, role: Role, chain: &Chain) -> usize {
        let is_valid = |found: &&Found<'_>| match role {
            Role::Time => times::rough_ms(self.options, chain.name(), found.value()).is_some(),
            _ => {
                text_fits(role, found.value())
                    || (role == Role::Player && crate::mapper::whole_number(found.value()).is_some())
            }
        };
        chain.values(self.sample).iter().filter(is_valid).count()
    }

    /// Returns whether two fields disagree in some line. Times are compared to the second.
    fn differ(&self, role: Role, first: &Chain, second: &Chain) -> bool {
        let meaning = |chain: &Chain, found: Option<Found<'_>>| match role {
            Role::Time => Some((times::rough_ms(self.options, chain.name(), found?.value())? / 1000).to_string()),
            _ => Some(time_text(found?.value())?.into_owned()),
        };
        let mut pairs = self.sample.values(&first.paths[0]).zip(self.sample.values(&second.paths[0]));
        // Anonymous ids complement each other.
        !(role == Role::Player && first.paths.iter().any(|path| path.name() == second.name()))
            && pairs.any(|(left, right)| {
                meaning(first, left).zip(meaning(second, right)).is_some_and(|(left, right)| left != right)
            })
    }
}

/// Returns whether a field that is valid in `lines` of the sampled lines can be chosen.
fn is_nearly_all(lines: usize, sampled: usize) -> bool {
    nearly_all(lines, sampled) || (sampled - lines <= STRAY_LINES_MAX && lines * 2 > sampled)
}

/// Warns about the first two event types that look like one type that was typed in two ways.
fn similar_types(values: &[Found<'_>]) -> Option<String> {
    let mut by_loose = BTreeMap::new();
    values.iter().filter_map(|found| found.value().string()).find_map(|text| {
        let first = by_loose.entry(names::loose(&text)).or_insert_with(|| text.clone());
        (*first != text).then(|| {
            let (first, text) = (shown(first), shown(&text));
            format!(
                "event types {first:?} and {text:?} differ only in case, spaces or punctuation, and are stored \
             as two types"
            )
        })
    })
}

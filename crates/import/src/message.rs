//! Converts one message of a stream, such as a Kafka record, into an event.
//!
//! A stream has no sample from which to detect fields, so each message is mapped on its own. The result depends only on
//! the message and the options. Values are read as [`crate::mapper`] reads them.
//!
//! | role | if its field is not specified | the same for a mapper that detects no fields |
//! |---|---|---|
//! | player | a [detected](detection) field, or else the message's key | the key, or without one `player_id` |
//! | time | a detected field, or else the message's timestamp | the timestamp |
//! | type | a detected field, or else a constant | `event_type` or `type`, or else a constant |
//!
//! A specified field is required, except for the event id. So are the fields of the product that the option `from`
//! names or that is detected.

mod detection;

use std::sync::Arc;

use galoo_proto::value::Event;

use self::detection::{Located, Product, Record};
use crate::{
    compression, envelope,
    fields::{FieldNameError, FieldPath, Role},
    json::{JsonError, Kind, Members},
    mapper::{GROWTH_MAX, id_of},
    mapping::{self, BadLine, EVENT_BYTES_MAX, PROPERTIES_MAX, shown, text_of, time_text},
    repair,
    source::LINE_BYTES_MAX,
    time_format::TimeFormat,
    time_zone::Zone,
    timestamp::{EVENT_TIME_MS, TimeUnit, TimeUnitOption, utc_ticks},
    vendor::{AWS, VendorOption, pseudo_player},
};

/// A message of a stream.
#[derive(Debug, Clone, Copy)]
pub struct Message<'a> {
    /// The key. An empty key counts as none.
    pub key: Option<&'a [u8]>,
    /// The value, which should be a JSON object.
    pub value: Option<&'a [u8]>,
    /// The timestamp in Unix milliseconds.
    pub time_ms: i64,
}

/// Converts messages into events. The caller checks the events against the store's limits.
#[derive(Debug, Clone)]
pub struct MessageMapper {
    /// The specified player, time and type fields.
    fields: [Option<FieldPath>; 3],
    event_id: Option<FieldPath>,
    /// The product that the option `from` names.
    product: Option<Arc<Product>>,
    detects_fields: bool,
    detects_products: bool,
    unit: TimeUnitOption,
    format: TimeFormat,
    /// The zone of times without an offset. `None` means UTC.
    zone: Option<Zone>,
    constant_type: String,
    members: Members,
}

impl MessageMapper {
    /// Creates a mapper from options that are named like the flags of `galoo import`, with underscores. The suffix
    /// `_field` is optional. Messages without a type get `constant_type`.
    ///
    /// # Errors
    /// An option is unknown, repeated, invalid or has no effect.
    pub fn new<'a>(
        options: impl IntoIterator<Item = (&'a str, &'a str)>,
        constant_type: &str,
        detects_fields: bool,
    ) -> Result<Self, String> {
        let mut mapper = Self {
            fields: Default::default(),
            event_id: None,
            product: None,
            detects_fields,
            detects_products: false,
            unit: TimeUnitOption::Auto,
            format: TimeFormat::Auto,
            zone: None,
            constant_type: constant_type.to_owned(),
            members: Members::default(),
        };
        let (mut seen, mut vendor) = (Vec::new(), VendorOption::Auto);
        for (name, value) in options {
            let path = |role| {
                let invalid =
                    |FieldNameError { bytes, max, .. }| format!("option {name} has {bytes} bytes, not 1 to {max}");
                FieldPath::new(role, value).map_err(invalid)
            };
            match name {
                "player" | "player_field" => mapper.fields[0] = Some(path(Role::Player)?),
                "time" | "time_field" => mapper.fields[1] = Some(path(Role::Time)?),
                "type" | "type_field" => mapper.fields[2] = Some(path(Role::Type)?),
                "id" | "id_field" => mapper.event_id = Some(path(Role::EventId)?),
                "from" => vendor = value.parse()?,
                "time_unit" => mapper.unit = value.parse::<TimeUnitOption>().map_err(|error| error.to_string())?,
                "time_format" => mapper.format = value.parse()?,
                "time_zone" => mapper.zone = Some(value.parse()?),
                _ => {
                    return Err(format!(
                        "unknown option {:?}: expected player, time, time_unit, time_format, time_zone, type, id or \
                         from",
                        shown(name)
                    ));
                }
            }
            let name = name.strip_suffix("_field").unwrap_or(name);
            if seen.contains(&name) {
                return Err(format!("option {name} is specified twice"));
            }
            seen.push(name);
        }
        match vendor {
            VendorOption::None => {}
            VendorOption::Auto => mapper.detects_products = detects_fields,
            VendorOption::Given(vendor) => mapper.product = Some(Arc::new(Product::new(vendor, detects_fields))),
        }
        let lacks_time = mapper.fields[1].is_none() && mapper.product.is_none() && !detects_fields;
        let is_unix_time =
            matches!(mapper.unit, TimeUnitOption::Given(unit) if !matches!(unit, TimeUnit::Rfc3339 | TimeUnit::Ticks));
        if mapper.zone.is_some() && (lacks_time || is_unix_time) {
            return Err("time_zone applies to a field with text or ticks, which the option time names".to_owned());
        }
        match (mapper.unit != TimeUnitOption::Auto, mapper.format != TimeFormat::Auto) {
            (true, true) => Err("specify time_unit or time_format, not both".to_owned()),
            (true, _) | (_, true) if lacks_time => {
                Err("time_unit and time_format apply to a field; also specify the option time".to_owned())
            }
            _ => Ok(mapper),
        }
    }

    /// Returns the text of a value that is compressed with gzip or zstd, to be mapped in its place.
    pub fn decompress(&self, value: &[u8]) -> Option<Vec<u8>> {
        compression::decompress(value, LINE_BYTES_MAX).filter(|_| self.detects_fields)
    }

    /// Maps a message.
    ///
    /// # Errors
    /// The first problem found.
    pub fn map(&mut self, message: Message<'_>) -> Result<Event, BadLine> {
        let value = message.value.ok_or_else(|| BadLine::Other("the value is null".to_owned()))?;
        if value.len() > LINE_BYTES_MAX {
            return Err(BadLine::Other(format!(
                "the value has at least {} bytes, the limit is {LINE_BYTES_MAX}",
                value.len()
            )));
        }
        let line = std::str::from_utf8(value).map_err(|error| BadLine::NotUtf8 { at: error.valid_up_to() })?;
        let repaired = repair::read(line, &mut self.members).map_err(|error| match error {
            JsonError::Members { .. } => BadLine::Properties { max: PROPERTIES_MAX },
            other => BadLine::Json(other),
        })?;
        let line = repaired.as_ref().map_or(line, |repaired| &repaired.text);

        let record = Record::new(line, &self.members, self.detects_fields);
        let detected = self.detects_products.then(|| Product::detect(&record)).flatten();
        let product = self.product.as_deref().or(detected);
        let (player_id, player_member) = self.player(&record, product, message.key)?;
        let (event_time_ms, time_member) = self.time(&record, product, message.time_ms)?;
        let (event_type, type_member) = self.event_type(&record, product)?;
        let id = self.event_id.as_ref().and_then(|path| Some((path, path.lookup(line, &self.members)?)));
        let id = id.filter(|(_, found)| found.value().kind != Kind::Null);
        let event_id = id.map(|(path, found)| id_of(Role::EventId, path, found.value(), false)).transpose()?;

        let reads_sinks = self.detects_fields && (self.detects_products || product.is_some());
        if let Some((id, properties)) = reads_sinks.then(|| envelope::of_sink(line, &self.members)).flatten() {
            return Ok(Event { player_id, event_time_ms, event_type, properties, event_id: event_id.unwrap_or(id) });
        }
        let mut properties = mapping::properties(line, &self.members, [player_member, time_member, type_member])?;
        if let Some(product) = product {
            let bytes_max = EVENT_BYTES_MAX.saturating_sub(player_id.len() + event_type.len());
            let bytes_max = bytes_max.min(GROWTH_MAX * line.len());
            envelope::copy_keys(&mut properties, bytes_max, &product.envelopes, line, &self.members);
        }
        let event_id = event_id.or_else(|| product.filter(|_| self.event_id.is_none())?.event_id(&record));
        Ok(Event { player_id, event_time_ms, event_type, properties, event_id: event_id.unwrap_or_default() })
    }

    /// Returns the field that an option or the product specifies for a role, or `None` if neither does.
    fn specified<'a>(
        &'a self,
        role: Role,
        record: &Record<'a>,
        product: Option<&'a Product>,
    ) -> Result<Option<Located<'a>>, BadLine> {
        let (main, located) = match (&self.fields[role as usize], product) {
            (Some(path), _) => (path, path.lookup(record.line, record.members).map(|found| (path, found))),
            (None, Some(product)) => {
                (&product.fields[role as usize][0].path, record.best(&product.fields[role as usize]))
            }
            (None, None) => return Ok(None),
        };
        located.map(Some).ok_or_else(|| BadLine::Missing { role, field: main.name().to_owned() })
    }

    /// Returns the player id and the index of the member that it was taken from.
    fn player<'a>(
        &'a self,
        record: &Record<'a>,
        product: Option<&'a Product>,
        key: Option<&[u8]>,
    ) -> Result<(String, Option<usize>), BadLine> {
        let other = |reason: &str| BadLine::Other(reason.to_owned());
        let pseudo = || Ok((pseudo_player(record.line, record.members), None));
        let key = key.filter(|key| !key.is_empty());
        let specified = self.specified(Role::Player, record, product);
        let has_pseudo_players = product.is_some_and(|product| product.name == AWS);
        if has_pseudo_players && !matches!(&specified, Ok(Some((_, found))) if !found.is_empty()) {
            return pseudo();
        }
        let (path, found) = match (specified?.or_else(|| record.player(key.is_some())), key) {
            (Some(located), _) => match product.map(|product| product.player_of_entity(record, located.clone())) {
                Some(None) => return pseudo(),
                player => player.flatten().unwrap_or(located),
            },
            (None, Some(key)) => {
                let key = std::str::from_utf8(key).map_err(|_| other("the key is not UTF-8, so it is no player id"))?;
                // Small binary integers, such as those of Kafka's `LongSerializer`, are valid UTF-8.
                if key.contains(char::is_control) {
                    return Err(other(
                        "the key has a control character, so it is no player id (see the option player)",
                    ));
                }
                return Ok((key.to_owned(), None));
            }
            (None, None) => {
                return Err(other("no player: the record has no key and no field player_id (see the option player)"));
            }
        };
        Ok((id_of(Role::Player, path, found.value(), false)?, found.member))
    }

    fn event_type<'a>(
        &'a self,
        record: &Record<'a>,
        product: Option<&'a Product>,
    ) -> Result<(String, Option<usize>), BadLine> {
        match self.specified(Role::Type, record, product)?.or_else(|| record.event_type()) {
            Some((path, found)) => Ok((text_of(Role::Type, path, found.value())?.into_owned(), found.member)),
            None => Ok((self.constant_type.clone(), None)),
        }
    }

    fn time<'a>(
        &'a self,
        record: &Record<'a>,
        product: Option<&'a Product>,
        default_ms: i64,
    ) -> Result<(i64, Option<usize>), BadLine> {
        let located = self.specified(Role::Time, record, product)?.or_else(|| record.time(&self.format));
        let Some((path, found)) = located else { return Ok((default_ms, None)) };
        let invalid = |problem: &str| {
            BadLine::Other(format!("time field {} is {}, {problem}", path.name(), shown(found.value().text)))
        };
        let text = time_text(found.value()).ok_or_else(|| invalid("which is not a time"))?;
        let unit = match self.unit {
            TimeUnitOption::Given(unit) => unit,
            TimeUnitOption::Auto if self.format != TimeFormat::Auto => TimeUnit::Rfc3339,
            TimeUnitOption::Auto => unit_of(path.name(), &text).map_err(invalid)?,
        };
        let time_ms = match (unit, self.zone) {
            (TimeUnit::Rfc3339, zone) => {
                let is_date = self.detects_fields && self.format.date(&text).is_some();
                let clock = is_date.then(|| record.clock(path.name())).flatten();
                // A source spells the options of the import with underscores.
                let reworded = |problem: &str| invalid(&problem.replace("--time-", "time_"));
                Some(self.format.milliseconds_in(zone, &text, clock.as_deref()).map_err(reworded)?)
            }
            // Ticks have no zone of their own: those of `DateTime.Now` are local.
            (TimeUnit::Ticks, Some(zone)) if utc_ticks(&text).is_none() => {
                unit.milliseconds(&text).and_then(|local_ms| zone.utc_ms(local_ms))
            }
            _ => unit.milliseconds(&text),
        };
        match time_ms {
            Some(time_ms) if EVENT_TIME_MS.contains(&time_ms) => Ok((time_ms, found.member)),
            Some(_) => Err(invalid("which is outside 1970-01-01 to 2200-01-01")),
            None => Err(invalid("which is not a valid time in the expected format (see time_unit and time_format)")),
        }
    }
}

/// Returns the unit that a field's name and one value show, or why the value is ambiguous.
fn unit_of(field: &str, text: &str) -> Result<TimeUnit, &'static str> {
    let Some(number) = TimeUnit::Milliseconds.milliseconds(text) else { return Ok(TimeUnit::Rfc3339) };
    match (TimeUnit::of_suffix(field), TimeUnit::of_magnitude(number)) {
        (Some(named), Some(shown)) if named != shown => Err("which is not in the unit of its name (see time_unit)"),
        (Some(unit), _) => Ok(unit),
        // In milliseconds, a number such as 202503011200 would be in 1976.
        (None, _) if text.len() == 12 && text.starts_with("20") => Err("which looks like a date (see time_format)"),
        (None, Some(TimeUnit::Nanoseconds)) => Ok(TimeUnit::of_windows(text).unwrap_or(TimeUnit::Nanoseconds)),
        (None, Some(unit)) => Ok(unit),
        (None, None) => Err("whose unit is unclear (see time_unit and time_format)"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    type Options<'a> = &'a [(&'a str, &'a str)];

    /// Maps as a source from before cluster version 5 does.
    fn map(options: Options<'_>, key: Option<&str>, value: &str) -> Result<String, String> {
        map_with(false, options, key, value)
    }

    fn map_with(detects: bool, options: Options<'_>, key: Option<&str>, value: &str) -> Result<String, String> {
        let mut mapper = MessageMapper::new(options.iter().copied(), "topic", detects)?;
        let message = Message { key: key.map(str::as_bytes), value: Some(value.as_bytes()), time_ms: 7 };
        let Event { player_id, event_time_ms, event_type, properties, event_id } =
            mapper.map(message).map_err(|error| error.to_string())?;
        Ok(format!("{player_id} {event_time_ms} {event_type} {properties}{event_id}"))
    }

    #[test]
    fn fields_override_the_key_the_timestamp_and_the_constant_type() {
        let segment = r#"{"userId":null,"anonymousId":"a","event":"buy","sentAt":1798259708,"properties":{"n":1}}"#;
        let trade = r#"{"player_id":12,"t":"12/26/2026, 04:35:08.250937","event_type":"trade","n":1.50}"#;
        let table: [(Options<'_>, _, _, _); 13] = [
            (
                &[("from", "segment")],
                None,
                segment,
                r#"a 1798259708000 buy {"userId":null,"properties":{"n":1},"n":1}"#,
            ),
            (&[], Some("k"), r#"{"a":1}"#, r#"k 7 topic {"a":1}"#),
            (&[], Some("k"), r#"{"type":"b","event_type":"a"}"#, r#"k 7 a {"type":"b"}"#),
            (&[], Some("k"), r#"{"type":3,"x":NaN}"#, r#"k 7 topic {"type":3,"x":null}"#),
            (&[], Some(""), r#"{"player_id":12.0,"type":"b"}"#, "12 7 b {}"),
            (&[("player", "Host")], Some("k"), r#"{"Host":"h:5000"}"#, "h:5000 7 topic {}"),
            (
                &[("player_field", "u.id"), ("id", "e")],
                None,
                r#"{"u":{"id":1},"e":2}"#,
                r#"1 7 topic {"u":{"id":1},"e":2}2"#,
            ),
            (&[("time", "t"), ("time_format", "month-first")], None, trade, r#"12 1798259708250 trade {"n":1.50}"#),
            (
                &[("time", "t"), ("time_format", "%m/%d/%Y, %H:%M:%S.%f")],
                None,
                trade,
                r#"12 1798259708250 trade {"n":1.50}"#,
            ),
            (&[("time", "t")], Some("k"), r#"{"t":638764200000000000}"#, "k 1740823200000 topic {}"),
            (&[("time", "t")], Some("k"), r#"{"t":1798259708.25}"#, "k 1798259708250 topic {}"),
            (&[("time", "t")], Some("k"), r#"{"t":"2026-12-26 04:35:08"}"#, "k 1798259708000 topic {}"),
            (&[("time", "t"), ("time_unit", "s")], Some("k"), r#"{"t":5}"#, "k 5000 topic {}"),
        ];
        for (options, key, value, expected) in table {
            assert_eq!(map(options, key, value).as_deref(), Ok(expected), "{options:?} {value}");
        }
    }

    #[test]
    fn the_fields_of_a_record_precede_its_key_and_timestamp() {
        let delivered = r#"{"id":"i","game":"g","player_id":"a","event_time":"2025-03-01T10:00:00.000Z","event_type":"b","properties":{"id":1,"game":null},"ingest_time":"2026-01-01T00:00:00.000Z"}"#;
        let character =
            r#"{"EventName":"b","EntityId":"c","EntityType":"character","PlayerId":"a","Timestamp":1740823200}"#;
        for (value, expected) in [
            (r#"{"player_id":"a","ts":1740823200,"type":"b"}"#, "a 1740823200000 b {}"),
            (r#"{"UserID":7,"eventTime":"2025-03-01 10:00","eventName":"b"}"#, "7 1740823200000 b {}"),
            (r#"{"user":{"id":"a"},"time":12.5}"#, r#"a 7 topic {"user":{"id":"a"},"time":12.5}"#),
            (r#"{"uid":"a","date":"2025-03-01","time":"10:00"}"#, r#"a 1740823200000 topic {"time":"10:00"}"#),
            (r#"{"device_id":"d","name":"sword"}"#, r#"k 7 topic {"device_id":"d","name":"sword"}"#),
            (r#"{"user_id":null,"device_id":"d"}"#, r#"d 7 topic {"user_id":null}"#),
            (r#"{"user_id":"a","type":"track","event":"Level Won"}"#, r#"a 7 Level Won {"type":"track"}"#),
            (
                r#"{"userId":"a","type":"page","messageId":"m","sentAt":1740823200}"#,
                r#"a 1740823200000 page {"messageId":"m"}m"#,
            ),
            (character, r#"a 1740823200000 b {"EntityId":"c","EntityType":"character"}"#),
            (delivered, r#"a 1740823200000 b {"id":1,"game":null}i"#),
        ] {
            assert_eq!(map_with(true, &[], Some("k"), value).as_deref(), Ok(expected), "{value}");
        }
        assert_eq!(map_with(true, &[("from", "galoo")], None, delivered), map_with(true, &[], None, delivered));
        for time in [r#""yesterday""#, r#""01/02/2026""#, "5"] {
            let error = map_with(true, &[], Some("k"), &format!(r#"{{"timestamp":{time}}}"#)).unwrap_err();
            assert!(error.starts_with("time field timestamp"), "{error}");
        }
        assert_eq!(
            map(&[], Some("k"), r#"{"player_id":"a","ts":1}"#).unwrap(),
            r#"k 7 topic {"player_id":"a","ts":1}"#
        );
    }

    #[test]
    fn a_compressed_value_is_decompressed_up_to_the_limit() {
        let mapper = MessageMapper::new([], "topic", true).unwrap();
        let decompressed = |bytes| mapper.decompress(&zstd::encode_all(&vec![b' '; bytes][..], 1).unwrap()).unwrap();
        assert_eq!([decompressed(9).len(), decompressed(1 << 24).len()], [9, LINE_BYTES_MAX + 1]);
        assert_eq!(mapper.decompress(b"{}"), None);
    }

    #[test]
    fn an_aws_event_without_a_player_goes_to_a_pseudo_player() {
        let value = r#"{"event":{"event_id":"e1","event_type":"start","event_timestamp":1740823200}}"#;
        let expected = format!("anonymous-{} 1740823200000 start ", galoo_proto::Token::of("e1").0 % 256);
        assert!(map(&[("from", "aws")], None, value).unwrap().starts_with(&expected));
    }

    #[test]
    fn the_time_zone_applies_only_to_times_without_an_offset() {
        let tokyo = [("time", "t"), ("time_zone", "Asia/Tokyo")];
        for time in [r#""2025-03-01 19:00""#, r#""2025-03-01T10:00:00Z""#, "1740823200", "638764524000000000"] {
            let mapped = map(&tokyo, Some("k"), &format!(r#"{{"t":{time}}}"#));
            assert_eq!(mapped.as_deref(), Ok("k 1740823200000 topic {}"), "{time}");
        }
        let error = |options: Options<'_>| map(options, Some("k"), "{}").unwrap_err();
        assert!(error(&tokyo[1..]).contains("time_zone applies"));
        assert!(error(&[tokyo[0], tokyo[1], ("time_unit", "s")]).contains("time_zone applies"));
        assert!(error(&[tokyo[0], ("time_zone", "Mars")]).contains("unknown time zone"));
    }

    #[test]
    fn a_binary_key_is_no_player_id() {
        let key = Some("\0\0\0\x05");
        assert!(map(&[], key, "{}").unwrap_err().contains("control character"));
        assert_eq!(map(&[("player", "p")], key, r#"{"p":5}"#).as_deref(), Ok("5 7 topic {}"));
    }

    #[test]
    fn doubtful_messages_and_options_are_rejected() {
        let table: [(Options<'_>, _, _); 13] = [
            (&[], "{}", "no player"),
            (&[], "[1]", "object"),
            (&[("player", "Host")], r#"{"player_id":1}"#, "missing player field Host"),
            (&[("type", "kind")], r#"{"player_id":1}"#, "missing type field kind"),
            (&[("time", "t")], r#"{"player_id":1}"#, "missing time field t"),
            (&[("time", "t")], r#"{"player_id":1,"t":"01/02/2026"}"#, "time_format"),
            (&[("time", "t")], r#"{"player_id":1,"t":5}"#, "unit is unclear"),
            (&[("time", "t")], r#"{"player_id":1,"t":202503011200}"#, "looks like a date"),
            (&[("time", "t_ms")], r#"{"player_id":1,"t_ms":1798259708}"#, "unit of its name"),
            (&[("time_unit", "s")], "{}", "also specify"),
            (&[("player", "a"), ("player_field", "b")], "{}", "twice"),
            (&[("player", "")], "{}", "1 to 1024"),
            (&[("delimiter", ";")], "{}", "unknown option"),
        ];
        for (options, value, expected) in table {
            let error = map(options, None, value).unwrap_err();
            assert!(error.contains(expected), "{options:?} {value}: {error}");
        }
    }
}

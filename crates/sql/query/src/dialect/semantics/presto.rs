//! Types the time functions whose meaning in Presto differs from that in DataFusion.

use arrow::{
    array::timezone::Tz,
    datatypes::{DataType, TimeUnit},
};
use datafusion::error::Result;
use galoo_pgtypes::{Error, Type, Zone};

use super::{
    Typer,
    overloads::unsupported,
    raised,
    types::{SqlType, Typed},
};

impl Typer<'_> {
    /// Types `from_unixtime(seconds, zone)`. Its result carries the zone: see [`SqlType::own_zone`].
    pub(super) fn unix_time_in_zone(&self, seconds: Typed, zone: Typed) -> Result<Typed> {
        let refusal = || {
            let error = Error::unsupported("from_unixtime with a zone that is not a constant name or offset");
            raised(error.with_hint("use to_timestamp(seconds) AT TIME ZONE zone"))
        };
        let written = zone.as_text().ok_or_else(refusal)?;
        let name = if written.starts_with(['+', '-']) && written.contains(':') {
            written.to_owned()
        } else {
            Zone::parse(written).map_err(raised)?.name().to_owned()
        };
        // The usual names of UTC mark an ordinary `timestamptz`.
        let name = if name == "UTC" || name == "+00:00" { "Etc/UTC".to_owned() } else { name };
        if name.parse::<Tz>().is_err() || (name.starts_with(['+', '-']) && !name.contains(':')) {
            return Err(refusal());
        }
        let ty = SqlType::new(Type::TimestampTz, DataType::Timestamp(TimeUnit::Microsecond, Some(name.into())));
        self.function_as("from_unixtime", vec![seconds, zone], ty)
    }

    /// Types `date_format(time, format)`, whose format is MySQL's.
    pub(super) fn date_format(&self, time: Typed, format: Typed) -> Result<Typed> {
        let written =
            format.as_text().ok_or_else(|| unsupported("date_format with a format that is not a constant"))?;
        let Some(translated) = strftime_format(written) else { return self.builtin("date_format", vec![time, format]) };
        let is_date = time.ty.is_unknown || time.ty.is(Type::Date) || time.ty.is(Type::TimestampTz);
        let time = if is_date { self.coerce(time, Type::Timestamp)? } else { time };
        self.builtin("date_format", vec![time, Typed::constant(translated.as_str())])
    }
}

/// Translates a format of MySQL to one of `strftime`. Returns `None` if it has a specifier that Presto lacks, such as
/// `%F`. Released versions read every format as one of `strftime`, and such a format can mean nothing else.
fn strftime_format(format: &str) -> Option<String> {
    let mut translated = String::new();
    let mut characters = format.chars();
    while let Some(character) = characters.next() {
        translated.push(character);
        if character != '%' {
            continue;
        }
        match characters.next()? {
            same @ ('a' | 'b' | 'd' | 'H' | 'I' | 'j' | 'm' | 'p' | 'S' | 'T' | 'w' | 'Y' | 'y' | '%') => {
                translated.push(same)
            }
            other => translated.push_str(match other {
                'c' => "-m",
                'e' => "-d",
                'f' => "6f",
                'h' => "I",
                'i' => "M",
                'k' => "-H",
                'l' => "-I",
                'M' => "B",
                'r' => "I:%M:%S %p",
                's' => "S",
                'v' => "V",
                'W' => "A",
                'x' => "G",
                _ => return None,
            }),
        }
    }
    Some(translated)
}

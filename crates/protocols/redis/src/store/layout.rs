//! Maps keys to players and cells. This is a persisted format, version 1.
//!
//! | Item | Family | Qualifier |
//! |---|---|---|
//! | The [`Header`] of every key | `_galoo.redis`, or [its overflow family](super::headers) | the escaped key |
//! | A string | the key's public family, or else its private one | `value` |
//! | A field of a hash with a public family | that family | the escaped field |
//! | Any other element | the key's private family | `e` and the name in an order-preserving encoding |
//! | A page | the key's private family | `p` and 16 hexadecimal digits |
//!
//! The player is the key's `{tag}`, or else the whole key. The public family is `redis` for a key without a tag, and
//! `name` for `{tag}:name`. The private family is `_galoo.redis.` and a digest of the key. No two keys of a player
//! share a family, so one mutation deletes a collection. A large one also has an [overflow family](super::overflow).
//!
//! A key of another database than 0 has the same player and no public family. The qualifier of its header starts with
//! `_hex:#`, the index and a colon, as no escaped key does, and its private family has the index before the digest.

use bytes::Bytes;
use galoo_proto::{
    limits::{FAMILY_BYTES_MAX, PLAYER_ID_BYTES_MAX, QUALIFIER_BYTES_MAX},
    value::{Cell, Value, value},
};
use prost::Message;

use super::Kind;
use crate::reply::{Error, format_double, parse_integer};

/// The family of the headers.
pub(crate) const HEADERS: &str = "_galoo.redis";
/// The qualifier of a string's value.
pub(crate) const VALUE: &str = "value";
/// The public family of keys without a tag.
const UNTAGGED: &str = "redis";
/// Starts a name that is stored in hexadecimal.
const ESCAPE: &str = "_hex:";
/// Starts the qualifier of a header outside database 0.
const DATABASE_PREFIX: &str = "_hex:#";
/// Maximum length of an element's name that is stored entirely in its qualifier.
const SHORT_NAME_BYTES_MAX: usize = 256;
/// Separates the prefix of a long name from its digest. The encoding of names never contains it.
const LONG_NAME_MARK: &str = "~~";
const FORMAT: u32 = 1;
pub(super) const CORRUPT: Error =
    Error::fixed("ERR a cell of the key has an unknown format; was it changed through gRPC or SQL?");

/// The record that makes a key visible to `KEYS` and `SCAN`.
///
/// Every change of the key through Redis rewrites it, except for an [overwrite](crate::shortcut).
#[derive(Clone, PartialEq, Message)]
pub(crate) struct Header {
    #[prost(uint32, tag = "1")]
    format: u32,
    /// The position of the type in [`Kind::ALL`].
    #[prost(uint32, tag = "2")]
    kind: u32,
    /// The expiry time in Unix milliseconds.
    #[prost(uint64, optional, tag = "3")]
    pub expires_ms: Option<u64>,
    /// The number of elements in the private family and in the overflow family.
    #[prost(uint64, tag = "4")]
    pub len: u64,
    /// The numbers of [`Collection::number`](super::Collection::number).
    #[prost(sint64, repeated, tag = "5")]
    pub numbers: Vec<i64>,
    /// A random number that differs in each stored version. A player's rollback writes only the cells that differ, and
    /// `WATCH` and expiry need it to write the header whenever it restores the key's content.
    #[prost(fixed32, tag = "6")]
    nonce: u32,
    /// The growth of the key's qualifiers and values since it got an overflow family, or `None` if it has none.
    #[prost(uint64, optional, tag = "7")]
    pub overflow_bytes: Option<u64>,
}

impl Header {
    pub(super) fn new(kind: Kind) -> Self {
        Self { format: FORMAT, kind: kind as u32, ..Self::default() }
    }

    /// Decodes a cell of [`HEADERS`].
    pub fn of(cell: &Cell) -> Result<Self, Error> {
        let Some(Value { kind: Some(value::Kind::Bytes(bytes)) }) = &cell.value else { return Err(CORRUPT) };
        let is_known = |header: &Self| header.format == FORMAT && (header.kind as usize) < Kind::ALL.len();
        Self::decode(&bytes[..]).ok().filter(is_known).ok_or(CORRUPT)
    }

    pub(super) fn to_value(&self) -> Value {
        let stored = Self { nonce: rand::random(), ..self.clone() };
        Value { kind: Some(value::Kind::Bytes(stored.encode_to_vec())) }
    }

    /// Returns the header of a public key whose overflow family is gone.
    pub(super) fn without_overflow(self) -> Self {
        Self { len: 0, overflow_bytes: None, ..self }
    }

    /// Returns the type of the key.
    pub fn kind(&self) -> Kind {
        Kind::ALL[self.kind as usize]
    }

    /// Returns whether the key has expired at a time in Unix milliseconds.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expires_ms.is_some_and(|expires_ms| expires_ms <= now_ms)
    }
}

/// The cells of a key.
#[derive(Debug, PartialEq)]
pub(crate) struct Location {
    pub player: String,
    /// The qualifier of the header.
    pub header: String,
    /// The family that gRPC and SQL clients share with a string or a hash.
    pub public: Option<String>,
}

impl Location {
    pub fn of(database: u8, key: &[u8]) -> Result<Self, Error> {
        let header = if database == 0 { escape(key) } else { format!("{DATABASE_PREFIX}{database}:{}", escape(key)) };
        if header.len() > QUALIFIER_BYTES_MAX {
            return Err(Error::fixed(if database == 0 {
                "ERR the key is too long; the limit is 1024 bytes, or 509 if it is not UTF-8"
            } else {
                "ERR the key is too long; the limit outside database 0 is 1015 bytes, or 505 if it is not UTF-8"
            }));
        }
        let is_family = |name: &&str| {
            let is_word = name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'_');
            let starts_with_letter = name.starts_with(|first: char| first.is_ascii_alphabetic());
            is_word && starts_with_letter && name.len() <= FAMILY_BYTES_MAX && *name != UNTAGGED
        };
        let public = match tag(key) {
            _ if database != 0 => None,
            None => Some(UNTAGGED),
            Some(tag) if key.starts_with(b"{") => {
                key[tag.len() + 2..].strip_prefix(b":").and_then(|name| str::from_utf8(name).ok()).filter(is_family)
            }
            Some(_) => None,
        };
        Ok(Self { player: player(key), header, public: public.map(str::to_owned) })
    }
}

/// Returns the family of a key's cells that only Redis clients use.
pub(crate) fn private_family(database: u8, key: &[u8]) -> String {
    if database == 0 { format!("{HEADERS}.{}", digest(key)) } else { format!("{HEADERS}.{database}.{}", digest(key)) }
}

/// Returns the database and the key whose header has this qualifier.
pub(crate) fn key_of_header(qualifier: &str) -> Result<(u8, Bytes), Error> {
    let Some(rest) = qualifier.strip_prefix(DATABASE_PREFIX) else { return Ok((0, unescape(qualifier)?)) };
    let (index, key) = rest.split_once(':').ok_or(CORRUPT)?;
    Ok((crate::command::database(index.as_bytes()).ok().filter(|index| *index != 0).ok_or(CORRUPT)?, unescape(key)?))
}

/// Returns the hash tag of a key under the rule of Redis Cluster.
fn tag(key: &[u8]) -> Option<&[u8]> {
    let rest = &key[key.iter().position(|byte| *byte == b'{')? + 1..];
    Some(&rest[..rest.iter().position(|byte| *byte == b'}')?]).filter(|tag| !tag.is_empty())
}

/// Returns the player whose row stores a key.
pub(crate) fn player(key: &[u8]) -> String {
    let name = tag(key).unwrap_or(key);
    Some(escape(name))
        .filter(|id| id.len() <= PLAYER_ID_BYTES_MAX)
        .unwrap_or_else(|| format!("{ESCAPE}#{}", digest(name)))
}

fn push_hex(text: &mut String, bytes: &[u8]) {
    text.push_str(&hex::encode(bytes));
}

fn hex_byte(digits: &[u8]) -> Option<u8> {
    u8::from_str_radix(str::from_utf8(digits).ok()?, 16).ok()
}

/// Returns 160 bits of SHA-256, so that a client cannot construct a collision.
fn digest(bytes: &[u8]) -> String {
    let mut text = String::with_capacity(40);
    push_hex(&mut text, &ring::digest::digest(&ring::digest::SHA256, bytes).as_ref()[..20]);
    text
}

/// Returns text that PostgreSQL clients can read: UTF-8 without NUL.
fn as_text(bytes: &[u8]) -> Option<&str> {
    str::from_utf8(bytes).ok().filter(|text| !text.contains('\0'))
}

/// Converts any bytes to a non-empty string, injectively. Ordinary text stays as it is.
fn escape(name: &[u8]) -> String {
    if let Some(text) = as_text(name).filter(|text| !text.is_empty() && !text.starts_with(ESCAPE)) {
        return text.to_owned();
    }
    let mut text = ESCAPE.to_owned();
    push_hex(&mut text, name);
    text
}

/// Inverts [`escape`]. Fails for a name that it cannot have produced.
fn unescape(text: &str) -> Result<Bytes, Error> {
    let name = match text.strip_prefix(ESCAPE) {
        None => Some(text.as_bytes().to_vec()),
        Some(digits) => hex::decode(digits).ok(),
    };
    name.filter(|name| escape(name) == text).map(Bytes::from).ok_or(CORRUPT)
}

/// Returns the bounds of the qualifiers of elements. An empty bound is open.
pub(super) fn element_range(is_public: bool) -> (&'static str, &'static str) {
    if is_public { ("", "") } else { ("e", "f") }
}

/// The bounds of the qualifiers of pages.
pub(super) const PAGE_RANGE: (&str, &str) = ("p", "q");

pub(super) fn page_qualifier(id: u64) -> String {
    format!("p{id:016x}")
}

pub(super) fn element_qualifier(name: &[u8], is_public: bool) -> String {
    if is_public {
        return escape(name);
    }
    let mut text = "e".to_owned();
    for &byte in name.iter().take(SHORT_NAME_BYTES_MAX) {
        match byte {
            ..=b' ' => text.extend([' ', char::from(b'@' + byte)]),
            b'~'.. => {
                text.push('~');
                push_hex(&mut text, &[byte]);
            }
            _ => text.push(byte.into()),
        }
    }
    if name.len() > SHORT_NAME_BYTES_MAX { text + LONG_NAME_MARK + &digest(name) } else { text }
}

/// Returns the content of an element's cell. A long name precedes the value, after its length as a big-endian `u32`.
pub(super) fn element_cell(name: &[u8], value: Bytes, is_public: bool) -> Bytes {
    if is_public || name.len() <= SHORT_NAME_BYTES_MAX {
        return value;
    }
    [&(name.len() as u32).to_be_bytes()[..], name, &value].concat().into()
}

/// Returns the name and the value of the element in a cell.
pub(super) fn element(qualifier: &str, mut cell: Bytes, is_public: bool) -> Result<(Bytes, Bytes), Error> {
    if is_public {
        return Ok((unescape(qualifier)?, cell));
    }
    if qualifier.contains(LONG_NAME_MARK) {
        let length = cell.first_chunk().map(|length| u32::from_be_bytes(*length) as usize);
        let end = length.map(|length| 4 + length).filter(|end| *end <= cell.len()).ok_or(CORRUPT)?;
        return Ok((cell.split_to(end).slice(4..), cell));
    }
    let (mut name, mut rest) = (Vec::new(), qualifier.as_bytes().get(1..).ok_or(CORRUPT)?);
    loop {
        let (byte, after) = match rest {
            [] => return Ok((name.into(), cell)),
            [b' ', shifted, after @ ..] => (shifted.checked_sub(b'@'), after),
            [b'~', high, low, after @ ..] => (hex_byte(&[*high, *low]), after),
            [byte, after @ ..] => (Some(*byte), after),
        };
        name.push(byte.ok_or(CORRUPT)?);
        rest = after;
    }
}

/// Chooses the most useful type from which [`to_bytes`] restores the same bytes.
pub(crate) fn to_value(bytes: &[u8]) -> Value {
    let text = || as_text(bytes).map(|text| value::Kind::String(text.to_owned()));
    let kind = parse_integer(bytes).map(value::Kind::Int).or_else(text);
    Value { kind: Some(kind.unwrap_or_else(|| value::Kind::Bytes(bytes.to_vec()))) }
}

/// Returns a cell's value as Redis clients see it.
pub(crate) fn to_bytes(value: Option<Value>) -> Bytes {
    match value.and_then(|value| value.kind) {
        None | Some(value::Kind::Null(_)) => Bytes::new(),
        Some(value::Kind::Bool(flag)) => flag.to_string().into(),
        Some(value::Kind::Int(number)) => number.to_string().into(),
        Some(value::Kind::Float(number)) => format_double(number).into(),
        Some(value::Kind::String(text) | value::Kind::Json(text)) => text.into(),
        Some(value::Kind::Bytes(bytes)) => bytes.into(),
    }
}

#[cfg(test)]
mod tests {
    use proptest::{collection::vec, prelude::*};

    use super::*;

    #[test]
    fn the_format_is_stable() {
        let header = Header { expires_ms: Some(300), len: 2, numbers: vec![-1, 1], ..Header::new(Kind::SortedSet) };
        assert_eq!(header.encode_to_vec(), [8, 1, 16, 4, 24, 172, 2, 32, 2, 42, 2, 1, 2]);
        assert_eq!(Header { overflow_bytes: Some(0), ..Header::new(Kind::Set) }.encode_to_vec(), [8, 1, 16, 3, 56, 0]);
        assert_eq!(private_family(0, b"abc"), "_galoo.redis.ba7816bf8f01cfea414140de5dae2223b00361a3");
        assert_eq!(private_family(15, b"abc"), "_galoo.redis.15.ba7816bf8f01cfea414140de5dae2223b00361a3");
        let location = Location { player: "a:b".into(), header: "_hex:#15:a:b".into(), public: None };
        assert_eq!(key_of_header(&location.header).unwrap(), (15, "a:b".into()));
        assert_eq!(Location::of(15, b"a:b").unwrap(), location);
        assert_eq!(key_of_header(&Location::of(0, b"_hex:#1:a").unwrap().header).unwrap(), (0, "_hex:#1:a".into()));
        assert!(HEADERS.starts_with(galoo_proto::topic::INTERNAL_FAMILY_PREFIX));
        assert_eq!(element_qualifier(b"a \0~\xff", false), "ea ` @~7e~ff");
        assert_eq!(element_qualifier(b"\xff", true), "_hex:ff");
        assert_eq!(page_qualifier(26), "p000000000000001a");
        assert!(element_cell(&[b'n'; 257], "v".into(), false).starts_with(b"\0\0\x01\x01nn"));
    }

    #[test]
    fn each_stored_header_differs_so_that_a_rollback_restores_it() {
        let header = Header::new(Kind::String);
        assert_ne!(header.to_value(), header.to_value());
        assert_eq!(Header { nonce: 7, ..header }.encode_to_vec(), [8, 1, 53, 7, 0, 0, 0]);
    }

    #[test]
    fn keys_of_a_player_share_no_family() {
        for (key, player, public) in [
            ("ann", "ann", Some("redis")),
            ("{ann}", "ann", None),
            ("{ann}:inventory", "ann", Some("inventory")),
            ("{ann}:redis", "ann", None),
            ("{ann}:_galoo.redis", "ann", None),
            ("{ann}inventory", "ann", None),
            ("x:{ann}:inventory", "ann", None),
            ("{}:x", "{}:x", Some("redis")),
            ("", "_hex:", Some("redis")),
            ("_hex:", "_hex:5f6865783a", Some("redis")),
        ] {
            let location = Location::of(0, key.as_bytes()).unwrap();
            assert_eq!((location.player.as_str(), location.public.as_deref()), (player, public), "{key}");
        }
        assert_eq!(Location::of(0, &[b'k'; 1024]).unwrap().player.len(), 46);
        assert!(Location::of(0, &[b'k'; 1025]).is_err() && Location::of(0, &[0; 510]).is_err());
        assert!(unescape("_hex:61").is_err());
    }

    proptest! {
        #[test]
        fn elements_round_trip(name in vec(any::<u8>(), 0..400), value in "-?0?[0-9]{0,20}|.{0,3}", is_public: bool) {
            let cell = to_bytes(Some(to_value(&element_cell(&name, value.clone().into(), is_public))));
            let qualifier = element_qualifier(&name, is_public);
            prop_assert!(qualifier.len() <= QUALIFIER_BYTES_MAX);
            prop_assert_eq!(element(&qualifier, cell, is_public).unwrap(), (Bytes::from(name), Bytes::from(value)));
        }

        #[test]
        fn private_qualifiers_keep_the_order(a in vec(any::<u8>(), 0..3), b in vec(any::<u8>(), 0..3)) {
            prop_assert_eq!(element_qualifier(&a, false).cmp(&element_qualifier(&b, false)), a.cmp(&b));
        }
    }
}

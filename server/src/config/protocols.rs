//! The settings of the optional Kafka and Redis listeners.

use std::net::{IpAddr, SocketAddr};

use galoo_proto::{
    limits::TTL_MS_MAX,
    pipes::TopicSettings,
    topic::{PARTITIONS_MAX, RETENTION_MS_DEFAULT},
    validate,
};
use serde::Deserialize;

use super::{ConfigError, Overrides, within};

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct KafkaFile {
    listen: Option<SocketAddr>,
    advertise: Option<String>,
    auto_create_topics: Option<bool>,
    partitions: Option<u64>,
    retention_ms: Option<u64>,
}

#[derive(Clone, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
pub(super) struct RedisFile {
    listen: Option<SocketAddr>,
    game: Option<String>,
}

/// The settings of the Kafka listener.
#[derive(Clone, Debug)]
pub struct Kafka {
    /// The listen address.
    pub listen: SocketAddr,
    /// The host and port that clients are told to connect to. `None` selects the bound address.
    pub advertise: Option<(String, u16)>,
    /// Whether a client's request for an unknown topic creates it.
    pub auto_create_topics: bool,
}

/// The settings of the Redis listener.
#[derive(Clone, Debug)]
pub struct Redis {
    /// The listen address.
    pub listen: SocketAddr,
    /// The game that stores the keys.
    pub game: String,
}

fn invalid(field: &'static str, value: &str, reason: impl ToString) -> ConfigError {
    ConfigError::Value { field, value: value.to_owned(), reason: reason.to_string() }
}

fn advertised(value: &str) -> Result<(String, u16), ConfigError> {
    let wrong = |reason| invalid("--kafka-advertise", value, reason);
    let (host, port) = value.rsplit_once(':').ok_or_else(|| wrong("expected HOST:PORT"))?;
    let port = port.parse().ok().filter(|port| *port != 0).ok_or_else(|| wrong("the port must be 1 to 65535"))?;
    let host = host.strip_prefix('[').and_then(|host| host.strip_suffix(']')).unwrap_or(host);
    let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b".-_".contains(&byte);
    match host.parse::<IpAddr>() {
        Ok(ip) if ip.is_unspecified() => Err(wrong("clients cannot connect to a wildcard address")),
        Err(_) if !(1..=253).contains(&host.len()) || !host.bytes().all(is_name) => Err(wrong("the host is invalid")),
        _ => Ok((host.to_owned(), port)),
    }
}

impl KafkaFile {
    pub(super) fn listener(&self, given: &Overrides, allows_remote: bool) -> Result<Option<Kafka>, ConfigError> {
        let advertise = given.kafka_advertise.as_deref().or(self.advertise.as_deref());
        let listen = match (given.kafka.or(self.listen), advertise) {
            (None, None) => return Ok(None),
            (None, Some(_)) => return Err(ConfigError::Missing("--kafka, which --kafka-advertise requires,")),
            (Some(listen), None) if listen.ip().is_unspecified() && allows_remote => {
                return Err(ConfigError::Missing("--kafka-advertise, which a wildcard --kafka address requires,"));
            }
            (Some(listen), _) => listen,
        };
        let auto_create_topics = self.auto_create_topics.unwrap_or(true);
        Ok(Some(Kafka { listen, advertise: advertise.map(advertised).transpose()?, auto_create_topics }))
    }

    pub(super) fn topic_defaults(&self) -> Result<TopicSettings, ConfigError> {
        let partitions = within("kafka.partitions", self.partitions, 1, 1, PARTITIONS_MAX.into())?;
        Ok(TopicSettings {
            partitions: u32::try_from(partitions).ok(),
            retention_ms: Some(within("kafka.retention_ms", self.retention_ms, RETENTION_MS_DEFAULT, 0, TTL_MS_MAX)?),
            ..TopicSettings::default()
        })
    }
}

impl RedisFile {
    pub(super) fn listener(&self, given: &Overrides) -> Result<Option<Redis>, ConfigError> {
        let game = given.redis_game.as_deref().or(self.game.as_deref()).unwrap_or("redis");
        validate::game_name(game).map_err(|error| invalid("--redis-game", game, error))?;
        Ok(given.redis.or(self.listen).map(|listen| Redis { listen, game: game.to_owned() }))
    }
}

/// Checks the entries of the webhook allow list.
pub(super) fn webhook_allow(entries: Vec<String>) -> Result<Vec<String>, ConfigError> {
    for entry in &entries {
        galoo_pipes::check_allow_entry(entry).map_err(|reason| invalid("--webhook-allow", entry, reason))?;
    }
    Ok(entries)
}

#[cfg(test)]
mod tests {
    use super::{super::Config, *};

    fn config(file: &str, insecure: bool) -> Result<Config, String> {
        let given = Overrides { data_dir: Some("data".into()), insecure, ..Overrides::default() };
        Config::new(toml::from_str(file).expect("TOML"), given).map_err(|error| error.to_string())
    }

    #[test]
    fn both_listeners_are_off_by_default_and_follow_the_loopback_rule() {
        let default = config("", false).expect("valid");
        assert!(default.kafka.is_none() && default.redis.is_none());
        for section in ["kafka", "redis"] {
            let file = format!("[{section}]\nlisten = '10.0.0.1:1'");
            assert!(config(&file, false).expect_err("remote").starts_with(&format!("--{section} is 10.0.0.1:1")));
            config(&file, true).expect("allowed");
        }
    }

    #[test]
    fn secure_mode_allows_remote_addresses() {
        let dir = tempfile::tempdir().expect("a directory");
        galoo_auth::Authority::init(dir.path(), &[], 1).expect("creates certificates");
        let node = format!("certs_dir = '{}'\ngrpc = '0.0.0.0:1'\nhttp = '0.0.0.0:2'\n", dir.path().display());
        let file = format!("{node}[redis]\nlisten = '0.0.0.0:3'\n[kafka]\nlisten = '0.0.0.0:4'\n");
        assert!(config(&file, false).expect_err("unreachable").contains("--kafka-advertise"));
        for insecure in [false, true] {
            let security = config(&format!("{file}advertise = 'a:4'"), insecure).expect("valid").node.security;
            assert!(security.certificates().is_some() && security.is_enforced() != insecure);
        }
    }

    #[test]
    fn a_wildcard_address_is_never_advertised() {
        let wildcard = "[kafka]\nlisten = '0.0.0.0:9092'\n";
        assert!(config(wildcard, true).expect_err("unreachable").contains("--kafka-advertise"));
        for wrong in ["0.0.0.0:9092", "[::]:9092", "host", "host:0", ":9092", "a b:1"] {
            assert!(config(&format!("{wildcard}advertise = '{wrong}'"), true).is_err(), "{wrong} passed");
        }
        assert_eq!(advertised("[::1]:19092").ok(), Some(("::1".to_owned(), 19092)));
        assert_eq!(advertised("kafka-1.example:1").ok(), Some(("kafka-1.example".to_owned(), 1)));
    }
}

//! The DescribeConfigs, AlterConfigs and IncrementalAlterConfigs APIs.

use galoo_proto::pipes::{Topic, TopicSettings};
use kafka_protocol::{
    ResponseError,
    messages::{
        AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
        IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse, alter_configs_response,
        describe_configs_request::DescribeConfigsResource,
        describe_configs_response::{DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym},
        incremental_alter_configs_request::AlterableConfig,
        incremental_alter_configs_response,
    },
};

use crate::{
    Broker, Failure,
    access::Rights,
    admin::{existing, listed_twice},
    failure::code_and_message,
    request::PRODUCE_BYTES_MAX,
    settings::{self, Entry, Type, limit_text},
    topics::{Topics, repeated},
};

/// Resource types.
pub(crate) const TOPIC: i8 = 2;
const BROKER: i8 = 4;

/// The sources of a value.
const FROM_TOPIC: i8 = 1;
const FROM_BROKER_FILE: i8 = 4;
const FROM_DEFAULT: i8 = 5;

/// The operations of IncrementalAlterConfigs.
const SET: i8 = 0;
const DELETE: i8 = 1;

pub(crate) async fn describe(
    broker: &Broker,
    rights: Rights<'_>,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let topics = Topics::current(rights).await;
    let describe_one = |resource: DescribeConfigsResource| {
        let keys = resource.configuration_keys.as_deref().unwrap_or_default();
        let (mut configs, found) = (Vec::new(), entries(broker, topics, &resource));
        for ((key, value, kind), source) in found.iter().flatten() {
            if keys.is_empty() || keys.iter().any(|wanted| wanted.as_str() == *key) {
                let (name, value) = ((*key).into(), Some(value.clone().into()));
                let mut config = DescribeConfigsResourceResult::default().with_name(name).with_value(value);
                if request.include_synonyms {
                    let synonym = DescribeConfigsSynonym::default().with_name(config.name.clone()).with_source(*source);
                    config.synonyms.push(synonym.with_value(config.value.clone()));
                }
                let config = config.with_config_source(*source).with_config_type(*kind as i8).with_documentation(None);
                configs.push(config.with_read_only(resource.resource_type == BROKER));
            }
        }
        let (code, message) = code_and_message(found);
        let result = DescribeConfigsResult::default().with_error_code(code).with_error_message(message);
        result
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
            .with_configs(configs)
    };
    DescribeConfigsResponse::default().with_results(request.resources.into_iter().map(describe_one).collect())
}

/// Returns the configuration of a resource, with the source of each value.
fn entries(
    broker: &Broker,
    topics: Topics<'_>,
    resource: &DescribeConfigsResource,
) -> Result<Vec<(Entry, i8)>, Failure> {
    let (name, defaults) = (resource.resource_name.as_str(), settings::defaults(&broker.node));
    let id = broker.node.identity().node().0.to_string();
    match resource.resource_type {
        TOPIC => {
            let entries = settings::entries(&*existing(topics, name)?).into_iter().zip(settings::entries(&defaults));
            let with_source = |(entry, default): (Entry, Entry)| {
                let source = if entry == default { FROM_DEFAULT } else { FROM_TOPIC };
                (entry, source)
            };
            Ok(entries.map(with_source).collect())
        }
        // The empty name asks for the dynamic defaults of all brokers.
        BROKER if name.is_empty() => Ok(Vec::new()),
        BROKER if name == id => {
            let entries = [
                ("auto.create.topics.enable", broker.config.auto_create_topics.to_string(), Type::Boolean),
                ("broker.id", id.clone(), Type::Int),
                ("log.cleanup.policy", defaults.cleanup_policy().text().to_owned(), Type::List),
                ("log.retention.bytes", limit_text(defaults.retention_bytes), Type::Long),
                ("log.retention.ms", limit_text(defaults.retention_ms), Type::Long),
                ("max.connections", broker.config.connections_max.to_string(), Type::Int),
                ("message.max.bytes", defaults.batch_bytes_max.to_string(), Type::Int),
                ("node.id", id, Type::Int),
                ("num.partitions", defaults.partitions.to_string(), Type::Int),
                ("socket.request.max.bytes", PRODUCE_BYTES_MAX.to_string(), Type::Int),
            ];
            Ok(entries.map(|entry| (entry, FROM_BROKER_FILE)).into())
        }
        BROKER => Err(Failure::new(ResponseError::InvalidRequest, format!("this is broker {id}, not {name:?}"))),
        _ => Err(Failure::new(ResponseError::InvalidRequest, "only topics and brokers have a configuration")),
    }
}

/// Answers AlterConfigs, in which an absent key returns to its default.
pub(crate) async fn replace(broker: &Broker, rights: Rights<'_>, request: AlterConfigsRequest) -> AlterConfigsResponse {
    let (defaults, mut changes) = (settings::defaults(&broker.node), Vec::new());
    for resource in &request.resources {
        let mut settings = TopicSettings::default();
        settings::entries(&defaults).iter().for_each(|(key, ..)| settings::reset(&mut settings, key, &defaults));
        let configs = resource.configs.iter().map(|config| (config.name.as_str(), config.value.as_deref()));
        let parsed = settings::set_all(settings, false, configs);
        changes.push((resource.resource_type, resource.resource_name.as_str(), parsed));
    }
    let results = change_all(broker, rights, changes, request.validate_only).await;
    let responses = request.resources.into_iter().zip(results).map(|(resource, result)| {
        let (code, message) = code_and_message(result);
        alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
    });
    AlterConfigsResponse::default().with_responses(responses.collect())
}

/// Answers IncrementalAlterConfigs, in which an absent key keeps its value.
pub(crate) async fn alter(
    broker: &Broker,
    rights: Rights<'_>,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let (defaults, mut changes) = (settings::defaults(&broker.node), Vec::new());
    for resource in &request.resources {
        let name = resource.resource_name.as_str();
        let is_compacted = broker.node.meta().topic(name).is_some_and(|topic| topic.is_compacted());
        changes.push((resource.resource_type, name, operations(&resource.configs, is_compacted, &defaults)));
    }
    let results = change_all(broker, rights, changes, request.validate_only).await;
    let responses = request.resources.into_iter().zip(results).map(|(resource, result)| {
        let (code, message) = code_and_message(result);
        incremental_alter_configs_response::AlterConfigsResourceResponse::default()
            .with_error_code(code)
            .with_error_message(message)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name)
    });
    IncrementalAlterConfigsResponse::default().with_responses(responses.collect())
}

fn operations(configs: &[AlterableConfig], is_compacted: bool, defaults: &Topic) -> Result<TopicSettings, Failure> {
    if !repeated(configs.iter().map(|config| &config.name)).is_empty() {
        return Err(listed_twice());
    }
    let mut settings = TopicSettings::default();
    let mut values = Vec::new();
    for config in configs {
        match config.config_operation {
            SET => values.push((config.name.as_str(), config.value.as_deref())),
            DELETE => settings::reset(&mut settings, &config.name, defaults),
            _ => return Err(Failure::new(ResponseError::InvalidConfig, "a setting can only be set or deleted")),
        }
    }
    settings::set_all(settings, is_compacted, values.into_iter())
}

/// Changes resources, each given by its type, its name and its parsed settings.
async fn change_all(
    broker: &Broker,
    rights: Rights<'_>,
    changes: Vec<(i8, &str, Result<TopicSettings, Failure>)>,
    validate_only: bool,
) -> Vec<Result<(), Failure>> {
    let topics = Topics::current(rights).await;
    let (repeated, mut pending) = (repeated(changes.iter().map(|(kind, name, _)| (*kind, *name))), Vec::new());
    for (kind, name, settings) in changes {
        let is_repeated = repeated.contains(&(kind, name));
        pending.push((name, async move {
            let settings = match kind {
                _ if is_repeated => Err(listed_twice()),
                TOPIC => existing(topics, name).and(settings).and_then(settings::checked),
                _ => {
                    Err(Failure::new(ResponseError::InvalidRequest, "only the configuration of a topic can be changed"))
                }
            }?;
            if validate_only {
                return Ok(());
            }
            broker.node.catalog().alter_topic(name, settings).await.map(drop).map_err(Failure::of_admin)
        }));
    }
    rights.administer(("alter_topic", validate_only), pending).await
}

//! DescribeConfigs, AlterConfigs and IncrementalAlterConfigs for topics and share groups, and DescribeConfigs for this
//! listener.

use std::collections::HashSet;
use std::sync::Arc;

use felix_meta::Retention;
use kafka_protocol::messages::alter_configs_response::AlterConfigsResourceResponse as Replaced;
use kafka_protocol::messages::describe_configs_request::DescribeConfigsResource;
use kafka_protocol::messages::describe_configs_response::{
    DescribeConfigsResourceResult, DescribeConfigsResult, DescribeConfigsSynonym,
};
use kafka_protocol::messages::incremental_alter_configs_request::AlterConfigsResource;
use kafka_protocol::messages::incremental_alter_configs_response::AlterConfigsResourceResponse;
use kafka_protocol::messages::{
    AlterConfigsRequest, AlterConfigsResponse, DescribeConfigsRequest, DescribeConfigsResponse,
    IncrementalAlterConfigsRequest, IncrementalAlterConfigsResponse,
};

use super::admin::{self, Refused, Settings};
use super::once::once;
use super::settings::{self, Setting};
use super::settings_table::{Type, broker_synonym};
use super::{Head, RequestContext, metadata, share, text};
use crate::limits::BATCH_BYTES_MAX;
use crate::topics::Topic;
use crate::wire::codes::{INVALID_CONFIG, INVALID_REQUEST, TOPIC_AUTHORIZATION_FAILED};

/// Kafka's resource types.
const TOPIC: i8 = 2;
const BROKER: i8 = 4;
const GROUP: i8 = 32;

/// Kafka's codes for where a setting's value comes from: the topic's or the group's own configuration, or a default.
const SET: i8 = 1;
const DEFAULT: i8 = 5;
const SET_FOR_GROUP: i8 = 8;

/// Operations of an incremental change.
const OPERATION_SET: i8 = 0;
const OPERATION_DELETE: i8 = 1;
const OPERATION_APPEND: i8 = 2;
const OPERATION_SUBTRACT: i8 = 3;

pub(super) async fn answer(
    context: Arc<RequestContext>,
    head: Head,
    request: DescribeConfigsRequest,
) -> DescribeConfigsResponse {
    let asked = once(request.resources, |resource| {
        (resource.resource_type, resource.resource_name.clone())
    });
    // Refresh the catalogue first, because another listener may just have changed a setting.
    context.shared.names.refresh_briefly().await;
    let mut results = Vec::with_capacity(asked.len());
    for asked in &asked {
        let result = DescribeConfigsResult::default()
            .with_error_message(None)
            .with_resource_type(asked.resource_type)
            .with_resource_name(asked.resource_name.clone());
        results.push(match list(&context, asked).await {
            Ok(all) => {
                let wanted = |setting: &Setting| {
                    let keys = asked.configuration_keys.as_deref().unwrap_or_default();
                    keys.is_empty() || keys.iter().any(|key| key.as_str() == setting.name)
                };
                let listed = all.into_iter().filter(wanted);
                let configs = listed.map(|setting| match request.include_synonyms {
                    true => shown(&head, asked, &setting).with_synonyms(synonyms(asked, &setting)),
                    false => shown(&head, asked, &setting),
                });
                result.with_configs(configs.collect())
            }
            Err(refused) => result
                .with_error_code(refused.code)
                .with_error_message(Some(text(&refused.message))),
        });
    }
    DescribeConfigsResponse::default().with_results(results)
}

async fn list(
    context: &RequestContext,
    asked: &DescribeConfigsResource,
) -> Result<Vec<Setting>, Refused> {
    let wanted = asked.resource_name.as_str();
    match asked.resource_type {
        TOPIC => {
            let topic = metadata::named(context, &context.topics(), wanted)?;
            if !context.login.may_see_settings(&topic.stream) {
                let message = "this needs an ACL that allows DescribeConfigs on the topic";
                return Err(Refused::new(TOPIC_AUTHORIZATION_FAILED, message));
            }
            Ok(settings::of_topic(
                &topic.stream,
                admin::retention_default(context, &topic.stream.namespace),
            ))
        }
        GROUP => Box::pin(share::list_settings(context, wanted)).await,
        BROKER if wanted.is_empty() || wanted == context.shared.node.id.to_string() => {
            Ok(of_listener(context))
        }
        BROKER => Err(Refused::new(
            INVALID_REQUEST,
            format!("there is no broker {wanted:?}"),
        )),
        kind => Err(Refused::new(
            INVALID_REQUEST,
            format!("resource type {kind} has no settings; ask for a topic, a group or a broker"),
        )),
    }
}

fn of_listener(context: &RequestContext) -> Vec<Setting> {
    let shown = |name, value: String, kind| Setting {
        name,
        default: value.clone(),
        value,
        kind,
        own: false,
        read_only: true,
    };
    let config = &context.shared.config;
    vec![
        shown(
            "auto.create.topics.enable",
            config.auto_create_topics.to_string(),
            Type::Boolean,
        ),
        shown("broker.id", context.shared.node.id.to_string(), Type::Int),
        shown(
            "default.replication.factor",
            admin::replicas_default(context).to_string(),
            Type::Int,
        ),
        shown("log.cleanup.policy", "delete".into(), Type::List),
        shown(
            "log.message.timestamp.type",
            "CreateTime".into(),
            Type::Text,
        ),
        shown("message.max.bytes", BATCH_BYTES_MAX.to_string(), Type::Int),
        shown("min.insync.replicas", "1".into(), Type::Int),
        shown(
            "num.partitions",
            config.num_partitions.to_string(),
            Type::Int,
        ),
    ]
}

fn own_source(of: &DescribeConfigsResource) -> i8 {
    if of.resource_type == GROUP {
        SET_FOR_GROUP
    } else {
        SET
    }
}

fn shown(
    head: &Head,
    of: &DescribeConfigsResource,
    setting: &Setting,
) -> DescribeConfigsResourceResult {
    let mut shown = DescribeConfigsResourceResult::default()
        .with_documentation(None)
        .with_name(text(setting.name))
        .with_value(Some(text(&setting.value)))
        .with_read_only(setting.read_only)
        .with_config_source(if setting.own { own_source(of) } else { DEFAULT });
    if head.version >= 3 {
        shown.config_type = setting.kind as i8;
        let has_effect = if of.resource_type == GROUP {
            share::has_effect
        } else {
            settings::has_effect
        };
        let is_inert = setting.own && !has_effect(setting.name);
        shown.documentation = is_inert
            .then(|| text("Felix stores this setting. It changes nothing that clients see."));
    }
    shown
}

/// A setting's synonyms: the topic's own value if it has one, and then the broker's default.
fn synonyms(of: &DescribeConfigsResource, setting: &Setting) -> Vec<DescribeConfigsSynonym> {
    let synonym = |name: &str, value: &str, source| {
        DescribeConfigsSynonym::default()
            .with_name(text(name))
            .with_value(Some(text(value)))
            .with_source(source)
    };
    let at_broker = match of.resource_type {
        TOPIC => broker_synonym(setting.name, &setting.default),
        _ => Some((setting.name.to_owned(), setting.default.clone())),
    };
    let own = setting
        .own
        .then(|| synonym(setting.name, &setting.value, own_source(of)));
    let default = at_broker.map(|(name, value)| synonym(&name, &value, DEFAULT));
    own.into_iter().chain(default).collect()
}

pub(super) async fn alter(
    context: Arc<RequestContext>,
    _head: Head,
    request: IncrementalAlterConfigsRequest,
) -> IncrementalAlterConfigsResponse {
    let names = request.resources.iter();
    let names = names.filter(|one| one.resource_type == TOPIC);
    context
        .topics_with(names.map(|one| one.resource_name.as_str()))
        .await;
    let mut responses = Vec::with_capacity(request.resources.len());
    for resource in &request.resources {
        let response = AlterConfigsResourceResponse::default()
            .with_error_message(None)
            .with_resource_type(resource.resource_type)
            .with_resource_name(resource.resource_name.clone());
        responses.push(
            match change(&context, resource, request.validate_only).await {
                Ok(()) => response,
                Err(refused) => response
                    .with_error_code(refused.code)
                    .with_error_message(Some(text(&refused.message))),
            },
        );
    }
    IncrementalAlterConfigsResponse::default().with_responses(responses)
}

/// AlterConfigs: replaces all of a topic's settings. A setting that the request omits returns to its default.
pub(super) async fn replace(
    context: Arc<RequestContext>,
    _head: Head,
    request: AlterConfigsRequest,
) -> AlterConfigsResponse {
    let names = request.resources.iter();
    let names = names.filter(|one| one.resource_type == TOPIC);
    context
        .topics_with(names.map(|one| one.resource_name.as_str()))
        .await;
    let mut responses = Vec::with_capacity(request.resources.len());
    for asked in &request.resources {
        let response = Replaced::default()
            .with_error_message(None)
            .with_resource_type(asked.resource_type)
            .with_resource_name(asked.resource_name.clone());
        let named = asked.configs.iter();
        let named = named.map(|one| (&one.name, one.value.as_ref()));
        let done = match settings::read(settings::defaults(), named.clone()) {
            _ if asked.resource_type == GROUP => {
                let given = named.map(|(name, value)| (name.as_str(), value.map(|it| it.as_str())));
                let changes = share::setting_names().map(|name| (name, None)).chain(given);
                let group = asked.resource_name.as_str();
                Box::pin(share::change_settings(
                    &context,
                    group,
                    changes.collect(),
                    request.validate_only,
                ))
                .await
            }
            _ if asked.resource_type != TOPIC => Err(not_changeable()),
            Ok(changes) => {
                let validate_only = request.validate_only;
                let kind = asked.resource_type;
                let name = asked.resource_name.as_str();
                apply(&context, kind, name, &changes, validate_only).await
            }
            Err(refused) => Err(refused),
        };
        responses.push(match done {
            Ok(()) => response,
            Err(refused) => response
                .with_error_code(refused.code)
                .with_error_message(Some(text(&refused.message))),
        });
    }
    AlterConfigsResponse::default().with_responses(responses)
}

fn not_changeable() -> Refused {
    let message = "only the settings of topics and groups can be changed; set the listener's in its configuration file";
    Refused::new(INVALID_REQUEST, message)
}

/// Finds the topic to change. The caller must already have called `RequestContext::topics_with` for its name.
fn changed(context: &RequestContext, kind: i8, wanted: &str) -> Result<Arc<Topic>, Refused> {
    if kind != TOPIC {
        return Err(not_changeable());
    }
    metadata::named(context, &context.topics(), wanted).map_err(Refused::from)
}

async fn change(
    context: &RequestContext,
    asked: &AlterConfigsResource,
    validate_only: bool,
) -> Result<(), Refused> {
    let kind = asked.resource_type;
    let name = asked.resource_name.as_str();
    if kind == GROUP {
        let changes = asked
            .configs
            .iter()
            .map(|config| match config.config_operation {
                OPERATION_SET => Ok((
                    config.name.as_str(),
                    config.value.as_ref().map(|it| it.as_str()),
                )),
                OPERATION_DELETE => Ok((config.name.as_str(), None)),
                _ => Err(Refused::new(
                    INVALID_CONFIG,
                    "a group's settings can only be set or deleted",
                )),
            });
        let changes = changes.collect::<Result<_, _>>()?;
        return Box::pin(share::change_settings(
            context,
            name,
            changes,
            validate_only,
        ))
        .await;
    }
    if kind == BROKER {
        return change_broker(asked);
    }
    let topic = changed(context, kind, name)?;
    let mut changes = Settings::default();
    for config in &asked.configs {
        let setting = config.name.as_str();
        let given = config.value.as_ref().map(|value| value.as_str());
        let value = match config.config_operation {
            OPERATION_SET => given.map(str::to_owned),
            OPERATION_DELETE => None,
            operation @ (OPERATION_APPEND | OPERATION_SUBTRACT) => {
                let list = list_setting(&topic, setting)?;
                Some(edited(&list, operation, given.unwrap_or_default()))
            }
            operation => {
                let message = format!("there is no config operation {operation}");
                return Err(Refused::new(INVALID_REQUEST, message));
            }
        };
        settings::set(&mut changes, setting, value.as_deref())?;
    }
    apply(context, kind, name, &changes, validate_only).await
}

/// A broker has no dynamic settings, so deleting one succeeds and setting one fails. `kafka-reassign-partitions` deletes
/// the throttles whenever it verifies or cancels.
fn change_broker(asked: &AlterConfigsResource) -> Result<(), Refused> {
    let mut configs = asked.configs.iter();
    match configs.find(|config| config.config_operation != OPERATION_DELETE) {
        None => Ok(()),
        Some(config) if config.name.ends_with(".replication.throttled.rate") => Err(Refused::new(
            INVALID_REQUEST,
            "Felix does not throttle a reassignment; leave out --throttle",
        )),
        Some(_) => Err(not_changeable()),
    }
}

/// The value of a setting that is a list.
fn list_setting(topic: &Topic, name: &str) -> Result<String, Refused> {
    let all = settings::of_topic(&topic.stream, Retention::default());
    let found = all
        .into_iter()
        .find(|it| it.name == name && it.kind == Type::List);
    found.map(|it| it.value).ok_or_else(|| {
        let message = format!("{name:?} is not a list, so it can only be set or deleted");
        Refused::new(INVALID_CONFIG, message)
    })
}

/// Appends the `given` items that the list lacks, or subtracts them.
fn edited(list: &str, operation: i8, given: &str) -> String {
    fn items(list: &str) -> impl Iterator<Item = &str> {
        list.split(',').map(str::trim).filter(|it| !it.is_empty())
    }
    let (added, mut left_out) = match operation {
        OPERATION_APPEND => (given, HashSet::new()),
        _ => ("", items(given).collect()),
    };
    let kept = items(list)
        .chain(items(added))
        .filter(|item| left_out.insert(*item));
    kept.collect::<Vec<_>>().join(",")
}

async fn apply(
    context: &RequestContext,
    kind: i8,
    name: &str,
    changes: &Settings,
    validate_only: bool,
) -> Result<(), Refused> {
    let topic = changed(context, kind, name)?;
    changes.check_history(context, Some(&topic.stream))?;
    changes.check_compaction_lags(Some(&topic.stream))?;
    changes.check_in_sync(topic.stream.replication_factor)?;
    if validate_only || *changes == Settings::default() {
        return Ok(());
    }
    admin::change(context, &topic.stream, changes).await
}

//! Parses and validates the scope file.

use std::collections::BTreeSet;
use std::time::Duration;

use felix_process::units;
use serde::Deserialize;

use super::buckets::{Rate, Rates};
use super::{Cache, Counter, Limits, Resource, Scope, Stream, is_plain};

/// Why a scope file is refused. The gateway does not start.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ScopeRefused {
    /// The file is not valid TOML, or has an unknown key or a value of the wrong type.
    #[error("{0}")]
    Toml(String),
    /// A key has an invalid value.
    #[error("{key}: {why}")]
    Value {
        /// The key's path, for example `scope.streams[0].name`.
        key: String,
        /// The problem with the value.
        why: String,
    },
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct File {
    #[serde(default)]
    allow_throttle: bool,
    #[serde(default)]
    namespaces: Vec<String>,
    scope: Option<ScopePart>,
    #[serde(default)]
    limits: LimitsPart,
}

#[derive(Debug, Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct ScopePart {
    field: String,
    #[serde(default)]
    streams: Vec<ResourcePart>,
    #[serde(default)]
    caches: Vec<ResourcePart>,
    #[serde(default)]
    counters: Vec<ResourcePart>,
}

/// One stream, cache or counter as written in the file. It has the keys of all three kinds; validation later
/// refuses those that do not apply.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
struct ResourcePart {
    alias: String,
    name: String,
    actions: Vec<String>,
    #[serde(default)]
    optional: bool,
    #[serde(default)]
    shared: bool,
    stamp_sender: Option<bool>,
    #[serde(default, deserialize_with = "units::seconds")]
    ttl_s: Option<u64>,
    #[serde(default, deserialize_with = "units::bytes")]
    max_payload_bytes: Option<usize>,
    writes_per_s: Option<u64>,
    write_burst: Option<u64>,
}

#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct LimitsPart {
    #[serde(deserialize_with = "units::bytes")]
    max_payload_bytes: usize,
    sessions_per_principal: usize,
    sessions_per_ip: usize,
    trusted_proxies: usize,
    session: RatesPart,
    principal: RatesPart,
}

#[derive(Clone, Copy, Debug, Default, Deserialize)]
#[serde(deny_unknown_fields, default)]
struct RatesPart {
    writes_per_s: Option<u64>,
    write_burst: Option<u64>,
    #[serde(deserialize_with = "units::bytes")]
    bytes_per_s: Option<u64>,
    #[serde(deserialize_with = "units::bytes")]
    byte_burst: Option<u64>,
}

impl Default for LimitsPart {
    fn default() -> Self {
        Self {
            max_payload_bytes: 64 * 1024,
            sessions_per_principal: 8,
            sessions_per_ip: 32,
            trusted_proxies: 0,
            session: RatesPart::default(),
            principal: RatesPart::default(),
        }
    }
}

/// The default limits of a session.
const SESSION: RatesPart = RatesPart {
    writes_per_s: Some(50),
    write_burst: Some(100),
    bytes_per_s: Some(256 * 1024),
    byte_burst: Some(1024 * 1024),
};

/// The default limits of one user, across all of that user's sessions.
const PRINCIPAL: RatesPart = RatesPart {
    writes_per_s: Some(100),
    write_burst: Some(200),
    bytes_per_s: Some(512 * 1024),
    byte_burst: Some(2 * 1024 * 1024),
};

/// The JSON keys that `join` already uses. `scope.field` must not be one of them.
const TAKEN: [&str; 5] = ["type", "token", "protocol", "features", "namespace"];

/// The upper bound on the configurable payload size. A payload must fit in one frame of the native protocol.
const PAYLOAD_BYTES_CEILING: usize = 8 * 1024 * 1024;

pub(super) fn parse(text: &str) -> Result<Scope, ScopeRefused> {
    let file: File = felix_process::parse_toml(text).map_err(ScopeRefused::Toml)?;
    let is_defined = file.scope.is_some();
    let scope = file.scope.unwrap_or_default();
    let field = scope.field;
    require(
        !is_defined || (is_plain(&field) && !TAKEN.contains(&field.as_str())),
        "scope.field",
        || {
            format!(
                "{field:?} must be 1 to 64 characters from A-Z a-z 0-9 _ - and must not be one \
                 of {}",
                TAKEN.join(", ")
            )
        },
    )?;
    for namespace in &file.namespaces {
        require(
            felix_model::Namespace::new(namespace).is_ok(),
            "namespaces",
            || format!("{namespace:?} is not a valid namespace name"),
        )?;
    }
    let most = file.limits.max_payload_bytes;
    let most_key = "limits.max_payload_bytes";
    require(
        (1..=PAYLOAD_BYTES_CEILING).contains(&most),
        most_key,
        || format!("{most} must be 1 to {PAYLOAD_BYTES_CEILING}"),
    )?;
    let streams = each("streams", &scope.streams, |at, part| stream(at, part, most))?;
    let caches = each("caches", &scope.caches, |at, part| cache(at, part, most))?;
    let counters = each("counters", &scope.counters, counter)?;
    let largest = streams.iter().map(|one: &Stream| one.payload_bytes_max);
    let largest = largest.chain(caches.iter().map(|one: &Cache| one.payload_bytes_max));
    let largest = largest.fold(most, usize::max);
    let limits = Limits {
        payload_bytes_max: largest,
        sessions_per_principal: file.limits.sessions_per_principal,
        sessions_per_ip: file.limits.sessions_per_ip,
        trusted_proxies: file.limits.trusted_proxies,
        session: rates("limits.session", file.limits.session, SESSION, largest)?,
        principal: rates(
            "limits.principal",
            file.limits.principal,
            PRINCIPAL,
            largest,
        )?,
    };
    Ok(Scope {
        field,
        streams,
        caches,
        counters,
        namespaces: file.namespaces,
        allow_throttle: file.allow_throttle,
        limits,
    })
}

fn require(
    holds: bool,
    key: impl Into<String>,
    why: impl FnOnce() -> String,
) -> Result<(), ScopeRefused> {
    if holds {
        return Ok(());
    }
    Err(ScopeRefused::Value {
        key: key.into(),
        why: why(),
    })
}

fn each<T>(
    kind: &str,
    parts: &[ResourcePart],
    build: impl Fn(&str, &ResourcePart) -> Result<T, ScopeRefused>,
) -> Result<Vec<T>, ScopeRefused> {
    let mut aliases = BTreeSet::new();
    let mut built = Vec::with_capacity(parts.len());
    for (index, part) in parts.iter().enumerate() {
        let at = format!("scope.{kind}[{index}]");
        require(aliases.insert(&part.alias), format!("{at}.alias"), || {
            format!(
                "{:?} is the alias of two {kind}; aliases must be unique",
                part.alias
            )
        })?;
        built.push(build(&at, part)?);
    }
    Ok(built)
}

fn resource(at: &str, part: &ResourcePart) -> Result<Resource, ScopeRefused> {
    require(is_plain(&part.alias), format!("{at}.alias"), || {
        format!(
            "{:?} must be 1 to 64 characters from A-Z a-z 0-9 _ -",
            part.alias
        )
    })?;
    let name = &part.name;
    require(
        name.contains("{scope}") != part.shared,
        format!("{at}.name"),
        || match part.shared {
            true => format!("{name:?} is shared and must not contain {{scope}}"),
            false => format!("{name:?} must contain {{scope}}"),
        },
    )?;
    // Check the name with the shortest possible scope value.
    let sample = name.replace("{scope}", "a");
    require(
        felix_model::StreamName::new(&sample).is_ok(),
        format!("{at}.name"),
        || format!("{name:?} does not give a valid stream or cache name"),
    )?;
    require(
        part.write_burst.is_none() || part.writes_per_s.is_some(),
        format!("{at}.write_burst"),
        || "needs writes_per_s".to_owned(),
    )?;
    let writes = part
        .writes_per_s
        .filter(|&rate| rate > 0)
        .map(|per_second| Rate {
            per_second,
            burst: part.write_burst.unwrap_or(per_second).max(1),
        });
    Ok(Resource {
        alias: part.alias.clone(),
        name: name.clone(),
        optional: part.optional,
        rate: Rates {
            writes,
            bytes: None,
        },
    })
}

/// Returns one flag per action in `known`, which is set if the resource lists that action.
fn actions<const N: usize>(
    at: &str,
    part: &ResourcePart,
    known: [&str; N],
) -> Result<[bool; N], ScopeRefused> {
    let key = format!("{at}.actions");
    let mut listed = [false; N];
    for action in &part.actions {
        let place = known.iter().position(|name| name == action);
        let slot = place.and_then(|place| listed.get_mut(place));
        let Some(slot) = slot else {
            let why = format!("{action:?} is not one of {}", known.join(", "));
            return Err(ScopeRefused::Value { key, why });
        };
        require(!std::mem::replace(slot, true), key.as_str(), || {
            format!("{action:?} is listed twice")
        })?;
    }
    require(!part.actions.is_empty(), key, || {
        "must list at least one action".to_owned()
    })?;
    Ok(listed)
}

#[expect(
    clippy::needless_pass_by_value,
    reason = "callers pass small values that are only checked for presence"
)]
fn absent<T>(at: &str, key: &str, value: Option<T>, kind: &str) -> Result<(), ScopeRefused> {
    require(value.is_none(), format!("{at}.{key}"), || {
        format!("this key does not apply to {kind}")
    })
}

fn payload(at: &str, part: &ResourcePart, most: usize) -> Result<usize, ScopeRefused> {
    let bytes = part.max_payload_bytes.unwrap_or(most);
    require(
        (1..=PAYLOAD_BYTES_CEILING).contains(&bytes),
        format!("{at}.max_payload_bytes"),
        || format!("{bytes} must be 1 to {PAYLOAD_BYTES_CEILING}"),
    )?;
    Ok(bytes)
}

fn stream(at: &str, part: &ResourcePart, most: usize) -> Result<Stream, ScopeRefused> {
    absent(at, "ttl_s", part.ttl_s, "streams")?;
    let [publish, subscribe] = actions(at, part, ["publish", "subscribe"])?;
    Ok(Stream {
        resource: resource(at, part)?,
        publish,
        subscribe,
        stamp_sender: part.stamp_sender.unwrap_or(false),
        payload_bytes_max: payload(at, part, most)?,
    })
}

fn cache(at: &str, part: &ResourcePart, most: usize) -> Result<Cache, ScopeRefused> {
    absent(at, "stamp_sender", part.stamp_sender, "caches")?;
    let [read, write, watch] = actions(at, part, ["read", "write", "watch"])?;
    require(part.ttl_s != Some(0), format!("{at}.ttl_s"), || {
        "must be at least 1".to_owned()
    })?;
    Ok(Cache {
        resource: resource(at, part)?,
        read,
        write,
        watch,
        ttl: part.ttl_s.map(Duration::from_secs),
        payload_bytes_max: payload(at, part, most)?,
    })
}

fn counter(at: &str, part: &ResourcePart) -> Result<Counter, ScopeRefused> {
    absent(at, "stamp_sender", part.stamp_sender, "counters")?;
    require(part.ttl_s != Some(0), format!("{at}.ttl_s"), || {
        "must be at least 1".to_owned()
    })?;
    absent(at, "max_payload_bytes", part.max_payload_bytes, "counters")?;
    let [add, list, delete] = actions(at, part, ["add", "list", "delete"])?;
    Ok(Counter {
        resource: resource(at, part)?,
        add,
        list,
        delete,
        ttl_ms: part.ttl_s.map(|ttl| ttl.saturating_mul(1_000)),
    })
}

fn rates(
    at: &str,
    part: RatesPart,
    default: RatesPart,
    largest: usize,
) -> Result<Rates, ScopeRefused> {
    let rate = |per_second: Option<u64>, burst: Option<u64>| {
        let per_second = per_second.filter(|&rate| rate > 0)?;
        let burst = burst.unwrap_or(per_second).max(1);
        Some(Rate { per_second, burst })
    };
    let rates = Rates {
        writes: rate(
            part.writes_per_s.or(default.writes_per_s),
            part.write_burst.or(default.write_burst),
        ),
        bytes: rate(
            part.bytes_per_s.or(default.bytes_per_s),
            part.byte_burst.or(default.byte_burst),
        ),
    };
    if let Some(bytes) = rates.bytes {
        require(
            bytes.burst >= largest as u64,
            format!("{at}.byte_burst"),
            || {
                format!(
                    "{} is less than the largest payload, {largest}; raise it to at least that size",
                    bytes.burst
                )
            },
        )?;
    }
    Ok(rates)
}

#[cfg(test)]
#[path = "file_tests.rs"]
mod tests;

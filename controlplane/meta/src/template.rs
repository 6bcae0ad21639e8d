//! Templates, which describe the streams and caches of an application's rooms.
//!
//! A template has a prefix and lists the items of a room: its streams and caches. Each is named
//! `{prefix}{scope}-{item}`. With the prefix `board-` and a stream `edits`, the room `plans` has the stream
//! `board-plans-edits`. Item names contain no `-`, so a name belongs to only one room.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_model::{BadName, Namespace, Routing, TenantId};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::catalogue::NamespaceEntry;
use crate::limits::ROOMS_PER_TEMPLATE_DEFAULT;
use crate::record::{CacheSpec, StreamSpec};
use crate::shared::SharedSet;

/// A template of a namespace.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TemplateRecord {
    /// The tenant it belongs to.
    #[schema(value_type = String)]
    pub tenant_id: TenantId,
    /// The namespace its rooms are in.
    #[schema(value_type = String)]
    pub namespace: Namespace,
    /// The name.
    pub template: String,
    /// The prefix of the names of its rooms' streams and caches.
    pub prefix: String,
    /// The streams of each room. Their `stream` field is the suffix of the full name.
    pub streams: Vec<StreamSpec>,
    /// The caches of each room. Their `cache` field is the suffix of the full name.
    pub caches: Vec<CacheSpec>,
    /// How many rooms there may be at a time.
    pub rooms_max: u32,
}

/// The body that sets a template.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TemplateSpec {
    /// The prefix of the names of its rooms' streams and caches.
    pub prefix: String,
    /// The streams of each room. Their `stream` field is the suffix of the full name, and must not contain `-`.
    #[serde(default)]
    pub streams: Vec<StreamSpec>,
    /// The caches of each room. Their `cache` field is the suffix of the full name, and must not contain `-`.
    #[serde(default)]
    pub caches: Vec<CacheSpec>,
    /// How many rooms there may be at a time; default 1,000.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rooms_max: Option<u32>,
}

impl TemplateSpec {
    /// Builds the template record with this tenant, namespace and name.
    #[must_use]
    pub fn named(
        self,
        tenant_id: TenantId,
        namespace: Namespace,
        template: String,
    ) -> TemplateRecord {
        TemplateRecord {
            tenant_id,
            namespace,
            template,
            prefix: self.prefix,
            streams: self.streams,
            caches: self.caches,
            rooms_max: self.rooms_max.unwrap_or(ROOMS_PER_TEMPLATE_DEFAULT),
        }
    }
}

impl TemplateRecord {
    /// The streams and caches of one room, with their full names.
    ///
    /// # Errors
    /// If the scope produces an invalid name.
    pub fn room(&self, scope: &str) -> Result<(Vec<StreamSpec>, Vec<CacheSpec>), BadName> {
        let mut streams = self.streams.clone();
        for spec in &mut streams {
            spec.stream = self.name(scope, spec.stream.as_str()).parse()?;
            spec.routing.get_or_insert(Routing::Murmur2);
        }
        let mut caches = self.caches.clone();
        for spec in &mut caches {
            spec.cache = self.name(scope, spec.cache.as_str()).parse()?;
        }
        Ok((streams, caches))
    }

    /// The scope in the name of a room's stream or cache, or `None` if the name does not match this template.
    #[must_use]
    pub fn scope_of<'a>(&self, name: &'a str) -> Option<&'a str> {
        let (scope, _) = name.strip_prefix(self.prefix.as_str())?.rsplit_once('-')?;
        (!scope.is_empty()).then_some(scope)
    }

    fn name(&self, scope: &str, item: &str) -> String {
        format!("{}{scope}-{item}", self.prefix)
    }
}

/// A template and the rooms opened from it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TemplateEntry {
    pub record: TemplateRecord,
    /// The scopes of its rooms. A room is listed while any of its streams or caches exists.
    #[serde(default, skip_serializing_if = "SharedSet::is_empty")]
    pub rooms: SharedSet<String>,
}

/// The templates of a namespace, by name. They change far less often than streams and caches, so clones share them.
pub type Templates = BTreeMap<String, Arc<TemplateEntry>>;

impl NamespaceEntry {
    /// Removes a room if the deleted stream or cache `gone` was its last item, so that it no longer counts towards the
    /// limits.
    pub(crate) fn forget_if_empty(&mut self, gone: &str) {
        let of_room = self.templates.iter().find_map(|(name, entry)| {
            let scope = entry.record.scope_of(gone)?;
            entry
                .rooms
                .contains(scope)
                .then(|| (name.clone(), scope.to_owned()))
        });
        let Some((name, scope)) = of_room else { return };
        let Some(entry) = self.templates.get(&name) else {
            return;
        };
        let of_it = |name: &str| entry.record.scope_of(name) == Some(&scope);
        let left = self.streams.keys().any(|one| of_it(one.as_str()))
            || self.caches.keys().any(|one| of_it(one.as_str()));
        if !left && let Some(entry) = self.templates.get_mut(&name) {
            Arc::make_mut(entry).rooms.remove(&scope);
        }
    }
}

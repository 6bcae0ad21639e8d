//! The compiled form of a token's grants.

use std::sync::OnceLock;

use crate::action::Action;
use crate::object::Object;
use crate::permission::{Grant, Permission};
use crate::resource::Resource;

mod build;
mod names;

use names::{Names, Scoped, Span, Table, Texts, TextsDraft};

/// A principal's permissions, compiled once when its token is verified.
///
/// [`Permissions::allows`] allocates nothing and costs a few binary searches, however many grants there are. Grants for
/// other tenants are dropped while compiling.
///
/// Group grants also restrict. Once a principal has a group grant for an action on a stream, it may perform that action
/// only on the groups that its group grants name. Its stream-wide grants no longer cover the stream's other groups.
#[derive(Clone, Debug, Default)]
pub struct Permissions {
    tenant: Box<str>,
    /// The names that the rules refer to.
    texts: Texts,
    /// Sorted by action.
    rules: Box<[(Action, Rules)]>,
    /// The source text of each grant, sorted.
    written: Box<[Span]>,
    /// The parsed grants, built on first use. Most callers never need them.
    grants: OnceLock<Box<[Permission]>>,
}

impl Permissions {
    /// Compiles the grants of a principal of `tenant`. Grants over other tenants are dropped.
    #[must_use]
    pub fn compile(tenant: &str, grants: impl IntoIterator<Item = Permission>) -> Self {
        let mut grants: Vec<Permission> = grants
            .into_iter()
            .filter(|grant| grant.object.tenant().is_none_or(|owner| owner == tenant))
            .collect();
        grants.sort_unstable();
        grants.dedup();
        let read: Vec<Grant<'_>> = grants.iter().map(Grant::from).collect();
        let compiled = Self::of_sorted(tenant, &read, TextsDraft::default());
        Self {
            grants: OnceLock::from(grants.into_boxed_slice()),
            ..compiled
        }
    }

    /// Compiles the `perms` claim of a token. Grants that this build cannot parse are ignored, and the others still
    /// apply.
    #[must_use]
    pub fn compile_claim<'a>(tenant: &str, perms: impl IntoIterator<Item = &'a str>) -> Self {
        let read = perms
            .into_iter()
            .filter_map(|text| Some((Grant::parse(text).ok()?, text)));
        let own = |grant: &Grant<'_>| grant.object.tenant().is_none_or(|owner| owner == tenant);
        let mut read: Vec<(Grant<'_>, &str)> = read.filter(|(grant, _)| own(grant)).collect();
        read.sort_unstable_by_key(|(grant, _)| *grant);
        read.dedup_by_key(|(grant, _)| *grant);
        let bytes = read.iter().map(|(_, text)| 2 * text.len()).sum();
        let mut texts = TextsDraft::with_capacity(bytes);
        let written = read.iter().map(|(_, text)| texts.add(text)).collect();
        let grants: Vec<Grant<'_>> = read.into_iter().map(|(grant, _)| grant).collect();
        Self {
            written,
            ..Self::of_sorted(tenant, &grants, texts)
        }
    }

    /// Compiles a token's `perms` and `exact` claims. Unless the token is exact, each `stream.subscribe` also stands
    /// for `group.consume` on the same streams.
    #[must_use]
    pub fn compile_token<'a>(
        tenant: &str,
        perms: impl IntoIterator<Item = &'a str>,
        is_exact: bool,
    ) -> Self {
        let perms: Vec<&str> = perms.into_iter().collect();
        let implied: Vec<String> = perms
            .iter()
            .filter(|_| !is_exact)
            .filter_map(|text| text.strip_prefix("stream.subscribe:stream:"))
            .map(|streams| format!("group.consume:stream:{streams}"))
            .collect();
        let implied = implied.iter().map(String::as_str);
        Self::compile_claim(tenant, implied.chain(perms.iter().copied()))
    }

    /// Compiles grants that are sorted, deduplicated and not for another tenant.
    fn of_sorted(tenant: &str, grants: &[Grant<'_>], mut texts: TextsDraft) -> Self {
        // Grants order by action first.
        let rules = grants
            .chunk_by(|one, next| one.action == next.action)
            .filter_map(|same| Some((same.first()?.action, build::rules(same, &mut texts))))
            .collect();
        Self {
            tenant: tenant.into(),
            rules,
            texts: texts.finish(),
            written: Box::default(),
            grants: OnceLock::new(),
        }
    }

    /// The tenant the grants act in.
    #[must_use]
    pub fn tenant(&self) -> &str {
        &self.tenant
    }

    /// The grants that parsed and are for this tenant, the cluster or a node. Sorted and deduplicated.
    #[must_use]
    pub fn grants(&self) -> &[Permission] {
        self.grants.get_or_init(|| {
            let written = self.written.iter();
            written
                .filter_map(|text| self.texts.get(*text).parse().ok())
                .collect()
        })
    }

    /// Whether the grants allow an action on a resource. Allocates nothing.
    #[must_use]
    pub fn allows(&self, action: Action, resource: &Resource<'_>) -> bool {
        if resource
            .tenant()
            .is_some_and(|tenant| tenant != &*self.tenant)
        {
            return false;
        }
        let texts = &self.texts;
        let own = self.rules(action);
        if let Resource::Group {
            namespace,
            stream,
            group,
            ..
        } = *resource
        {
            match own.map_or(GroupVerdict::Nothing, |rules| {
                rules.groups.verdict(texts, namespace, stream, group)
            }) {
                GroupVerdict::Yes => return true,
                GroupVerdict::No => return false,
                GroupVerdict::Nothing => {}
            }
        }
        own.is_some_and(|rules| rules.cover(texts, resource))
            || action.wider().any(|wider| {
                self.rules(wider)
                    .is_some_and(|rules| rules.cover(texts, resource))
            })
    }

    /// Whether the grants allow seeing a group, or listing a stream's groups. `group.consume` allows that, and so does
    /// `stream.subscribe` unless group grants exclude the group.
    #[must_use]
    pub fn allows_seeing_group(&self, resource: &Resource<'_>) -> bool {
        let is_excluded = |rules: &Rules| {
            matches!(*resource, Resource::Group { namespace, stream, group, .. }
                if rules.groups.verdict(&self.texts, namespace, stream, group) == GroupVerdict::No)
        };
        self.allows(Action::GroupConsume, resource)
            || (self.allows_directly(Action::StreamSubscribe, resource)
                && !self.rules(Action::GroupConsume).is_some_and(is_excluded))
    }

    /// Whether a grant of this very action covers the resource. Wider actions, such as Kafka's, do not count.
    #[must_use]
    pub fn allows_directly(&self, action: Action, resource: &Resource<'_>) -> bool {
        let covers = |rules: &Rules| rules.cover(&self.texts, resource);
        resource.tenant().is_none_or(|it| it == &*self.tenant)
            && self.rules(action).is_some_and(covers)
    }

    /// Whether some grant for `action` contains `object`. This decides whether the principal may change the rules on
    /// that object.
    #[must_use]
    pub fn holds(&self, action: Action, object: &Object) -> bool {
        self.grants()
            .iter()
            .any(|grant| grant.action == action && grant.object.holds(object))
    }

    fn rules(&self, action: Action) -> Option<&Rules> {
        let at = self
            .rules
            .binary_search_by_key(&action, |(action, _)| *action)
            .ok()?;
        self.rules.get(at).map(|(_, rules)| rules)
    }
}

/// The resources that one action's grants cover.
#[derive(Clone, Debug, Default)]
struct Rules {
    cluster: bool,
    tenant: bool,
    nodes: Names,
    namespaces: Names,
    streams: Scoped,
    caches: Scoped,
    keys: Table<Table<Names>>,
    groups: Groups,
    transactions: Names,
    kafka_groups: Names,
}

impl Rules {
    fn cover(&self, texts: &Texts, resource: &Resource<'_>) -> bool {
        match *resource {
            Resource::Cluster => self.cluster,
            Resource::Node(node) => self.nodes.cover(texts, node),
            Resource::Tenant(_) => self.tenant,
            Resource::Transaction { id, .. } => self.transactions.cover(texts, id),
            Resource::KafkaGroup { group, .. } => self.kafka_groups.cover(texts, group),
            Resource::Namespace { namespace, .. } => self.namespaces.cover(texts, namespace),
            Resource::Stream {
                namespace, stream, ..
            }
            | Resource::Group {
                namespace, stream, ..
            } => self.streams.cover(texts, namespace, stream),
            Resource::Cache {
                namespace, cache, ..
            } => self.caches.cover(texts, namespace, cache),
            Resource::CacheKey {
                namespace,
                cache,
                key,
                ..
            } => {
                self.caches.cover(texts, namespace, cache)
                    || self
                        .keys_of(texts, namespace, cache)
                        .is_some_and(|keys| keys.cover(texts, key))
            }
            Resource::CachePrefix {
                namespace,
                cache,
                prefix,
                ..
            } => {
                self.caches.cover(texts, namespace, cache)
                    || self
                        .keys_of(texts, namespace, cache)
                        .is_some_and(|keys| keys.cover_prefix(texts, prefix))
            }
        }
    }

    fn keys_of(&self, texts: &Texts, namespace: &str, cache: &str) -> Option<&Names> {
        self.keys.get(texts, namespace)?.get(texts, cache)
    }
}

/// Whether the group grants for one action allow access to a consumer group.
#[derive(Clone, Copy, PartialEq, Eq)]
enum GroupVerdict {
    /// A group grant covers the group.
    Yes,
    /// Group grants name the stream, and none covers this group.
    No,
    /// No group grant names the stream; stream-wide grants decide.
    Nothing,
}

#[derive(Clone, Debug, Default)]
struct Groups {
    everywhere: bool,
    spaces: Table<GroupSpace>,
}

#[derive(Clone, Debug, Default)]
struct GroupSpace {
    any: bool,
    streams: Table<Names>,
}

impl Groups {
    fn verdict(&self, texts: &Texts, namespace: &str, stream: &str, group: &str) -> GroupVerdict {
        if self.everywhere {
            return GroupVerdict::Yes;
        }
        let Some(space) = self.spaces.get(texts, namespace) else {
            return GroupVerdict::Nothing;
        };
        if space.any {
            return GroupVerdict::Yes;
        }
        match space.streams.get(texts, stream) {
            Some(names) if names.cover(texts, group) => GroupVerdict::Yes,
            Some(_) => GroupVerdict::No,
            None => GroupVerdict::Nothing,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_grant_covers_only_its_own_object() {
        check(
            &["stream.publish:stream:t/ns/s"],
            "stream.publish",
            stream("ns", "s"),
            true,
        );
        check(
            &["stream.publish:stream:t/ns/s"],
            "stream.publish",
            stream("ns", "s2"),
            false,
        );
        check(
            &["stream.publish:stream:t/ns/s"],
            "stream.subscribe",
            stream("ns", "s"),
            false,
        );
        check(
            &["stream.publish:stream:t/ns/*"],
            "stream.publish",
            stream("ns", "any"),
            true,
        );
        check(
            &["stream.publish:stream:t/ns/*"],
            "stream.publish",
            stream("other", "any"),
            false,
        );
        check(
            &["stream.publish:stream:t/*/*"],
            "stream.publish",
            stream("other", "any"),
            true,
        );
    }

    #[test]
    fn a_stream_prefix_covers_the_names_that_begin_with_it() {
        let grants = [
            "stream.publish:stream:t/ns/room.*",
            "stream.publish:stream:t/ns/room.a.*",
        ];
        check(&grants, "stream.publish", stream("ns", "room.b"), true);
        check(&grants, "stream.publish", stream("ns", "room.a.1"), true);
        check(&grants, "stream.publish", stream("ns", "room"), false);
        check(&grants, "stream.publish", stream("ns", "rooms"), false);
    }

    #[test]
    fn a_cache_prefix_covers_only_the_caches_that_begin_with_it() {
        let grants = ["cache.write:cache:t/ns/doc-*"];
        for (namespace, cache, expected) in [
            ("ns", "doc-plans-seq", true),
            ("ns", "doc", false),
            ("ns", "locks", false),
            ("other", "doc-plans-seq", false),
        ] {
            let key = Resource::CacheKey {
                tenant: "t",
                namespace,
                cache,
                key: "doc-1",
            };
            check(&grants, "cache.write", key, expected);
        }
    }

    #[test]
    fn a_key_prefix_is_a_plain_string_prefix() {
        let grants = [
            "cache.read:cache:t/ns/c/user:1*",
            "cache.read:cache:t/ns/c/exact",
        ];
        check(&grants, "cache.read", key("user:10"), true);
        check(&grants, "cache.read", key("user:2"), false);
        check(&grants, "cache.read", key("exact"), true);
        check(&grants, "cache.read", key("exactly"), false);
        check(&grants, "cache.write", key("user:10"), false);
        let whole = Resource::Cache {
            tenant: "t",
            namespace: "ns",
            cache: "c",
        };
        check(&grants, "cache.read", whole, false);
        let prefix = |prefix| Resource::CachePrefix {
            tenant: "t",
            namespace: "ns",
            cache: "c",
            prefix,
        };
        check(&grants, "cache.watch", prefix("user:12"), true);
        check(&grants, "cache.watch", prefix("user:"), false);
        check(&grants, "cache.watch", prefix("exact"), false);
    }

    #[test]
    fn older_wider_actions_imply_the_narrower_ones_and_not_the_other_way_round() {
        check(&["cache.read:cache:t/ns/c"], "cache.watch", key("k"), true);
        check(&["cache.watch:cache:t/ns/c"], "cache.read", key("k"), false);
        check(&["cache.write:cache:t/ns/c"], "counter.add", key("k"), true);
        check(
            &["counter.add:cache:t/ns/c"],
            "cache.write",
            key("k"),
            false,
        );
        check(
            &["stream.subscribe:stream:t/ns/s"],
            "group.consume",
            group("s", "g"),
            false,
        );
        check(
            &["group.consume:stream:t/ns/s"],
            "stream.subscribe",
            stream("ns", "s"),
            false,
        );
        check(
            &["stream.manage:stream:t/ns/s"],
            "group.manage",
            group("s", "g"),
            true,
        );
        check(
            &["stream.manage:stream:t/ns/s"],
            "group.consume",
            group("s", "g"),
            false,
        );
    }

    #[test]
    fn a_group_grant_blocks_the_other_groups_of_its_stream() {
        let grants = [
            "stream.subscribe:stream:t/ns/*",
            "group.consume:stream:t/ns/*",
            "group.consume:group:t/ns/s/g",
        ];
        assert!(!compile(&grants).allows_seeing_group(&group("s", "other")));
        check(&grants, "group.consume", group("s", "g"), true);
        check(&grants, "group.consume", group("s", "other"), false);
        check(&grants, "group.consume", group("s2", "other"), true);
        check(&grants, "stream.subscribe", stream("ns", "s"), true);
    }

    #[test]
    fn a_grant_over_another_tenant_confers_nothing() {
        let permissions = compile(&["stream.publish:stream:u/*/*", "tenant.manage:tenant:u"]);
        assert!(permissions.grants().is_empty());
        let other = Resource::Stream {
            tenant: "u",
            namespace: "ns",
            stream: "s",
        };
        assert!(!permissions.allows(Action::StreamPublish, &other));
    }

    #[test]
    fn cluster_and_node_grants_cover_only_themselves() {
        let grants = ["node.manage:node:a", "tenant.manage:cluster:*"];
        check(&grants, "node.manage", Resource::Node("a"), true);
        check(&grants, "node.manage", Resource::Node("b"), false);
        check(&grants, "tenant.manage", Resource::Cluster, true);
        check(&grants, "tenant.manage", Resource::Tenant("t"), false);
    }

    #[test]
    fn unknown_actions_and_objects_are_ignored() {
        let grants = [
            "stream.teleport:stream:t/ns/s",
            "stream.publish:galaxy:t/ns/s",
            "stream.publish:stream:t/ns/s",
        ];
        check(&grants, "stream.publish", stream("ns", "s"), true);
        assert_eq!(compile(&grants).grants().len(), 1);
    }

    #[test]
    fn the_grants_of_a_claim_read_back_sorted_and_without_repeats() {
        let texts = [
            "stream.subscribe:stream:t/ns/b",
            "stream.publish:stream:t/ns/room.*",
            "stream.publish:stream:t/ns/b",
            "cache.read:cache:t/ns/c/*",
            "cache.read:cache:t/ns/c",
            "stream.publish:stream:t/ns/b",
        ];
        let parsed = texts.map(|text| text.parse::<Permission>().unwrap());
        let (claimed, given) = (compile(&texts), Permissions::compile("t", parsed));
        assert_eq!(claimed.grants(), given.grants());
        assert_eq!(claimed.grants().len(), 4);
        let (copied, too) = (claimed.clone(), given.clone());
        assert_eq!(copied.grants(), too.grants());
        assert_eq!(claimed.grants(), given.grants());
    }

    #[test]
    fn compiled_grants_agree_with_a_linear_scan() {
        let mut grants: Vec<String> = (0..200)
            .map(|n| format!("cache.read:cache:t/ns/c/room{n}/*"))
            .collect();
        grants.push("cache.read:cache:t/ns/c/room1*".into());
        let parsed: Vec<Permission> = grants.iter().map(|text| text.parse().unwrap()).collect();
        let compiled = Permissions::compile("t", parsed.clone());
        for n in 0..300 {
            for asked in [format!("room{n}"), format!("room{n}/x"), format!("roo{n}")] {
                let walk = parsed.iter().any(|grant| grant.object.covers(&key(&asked)));
                assert_eq!(
                    compiled.allows(Action::CacheRead, &key(&asked)),
                    walk,
                    "{asked}"
                );
            }
        }
    }

    fn check(grants: &[&str], action: &str, resource: Resource<'_>, expected: bool) {
        let action: Action = action.parse().unwrap();
        let answer = compile(grants).allows(action, &resource);
        assert_eq!(
            answer, expected,
            "{grants:?} for {action} over {resource:?}"
        );
    }

    fn compile(grants: &[&str]) -> Permissions {
        Permissions::compile_claim("t", grants.iter().copied())
    }

    fn stream<'a>(namespace: &'a str, stream: &'a str) -> Resource<'a> {
        Resource::Stream {
            tenant: "t",
            namespace,
            stream,
        }
    }

    fn group<'a>(stream: &'a str, group: &'a str) -> Resource<'a> {
        Resource::Group {
            tenant: "t",
            namespace: "ns",
            stream,
            group,
        }
    }

    fn key(key: &str) -> Resource<'_> {
        Resource::CacheKey {
            tenant: "t",
            namespace: "ns",
            cache: "c",
            key,
        }
    }
}

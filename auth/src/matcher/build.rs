//! Compiles sorted grants into rules.

use super::names::{Names, Scoped, Table, TextsDraft};
use super::{GroupSpace, Groups, Rules};
use crate::object::shape::{Name, Shape};
use crate::permission::Grant;

/// Builds the rules of one action from its sorted grants.
pub(super) fn rules(grants: &[Grant<'_>], texts: &mut TextsDraft) -> Rules {
    let mut rules = Rules::default();
    // Grants are sorted by the kind of object, so each kind is one slice.
    let kinds = grants.chunk_by(|one, next| {
        std::mem::discriminant(&one.object) == std::mem::discriminant(&next.object)
    });
    for kind in kinds {
        let shapes = kind.iter().map(|grant| grant.object);
        match kind.first().map(|grant| grant.object) {
            None => {}
            Some(Shape::Cluster) => rules.cluster = true,
            Some(Shape::Tenant(_)) => rules.tenant = true,
            Some(Shape::Node(_)) => rules.nodes = set(shapes.filter_map(node), texts),
            Some(Shape::Namespace { .. }) => {
                rules.namespaces = set(shapes.filter_map(namespace), texts);
            }
            Some(Shape::Stream { .. }) => rules.streams = scoped(shapes.filter_map(stream), texts),
            Some(Shape::Cache { .. }) => rules.caches = scoped(shapes.filter_map(cache), texts),
            Some(Shape::CacheKey { .. }) => rules.keys = keys(shapes.filter_map(key), texts),
            Some(Shape::Group { .. }) => rules.groups = groups(shapes.filter_map(group), texts),
            Some(Shape::Transaction { .. }) => {
                rules.transactions = set(shapes.filter_map(transaction), texts);
            }
            Some(Shape::KafkaGroup { .. }) => {
                rules.kafka_groups = set(shapes.filter_map(kafka_group), texts);
            }
        }
    }
    rules
}

const fn node(shape: Shape<'_>) -> Option<Name<'_>> {
    let Shape::Node(node) = shape else {
        return None;
    };
    Some(Name::Exact(node))
}

const fn namespace(shape: Shape<'_>) -> Option<Name<'_>> {
    let Shape::Namespace { namespace, .. } = shape else {
        return None;
    };
    Some(namespace)
}

const fn stream(shape: Shape<'_>) -> Option<(Name<'_>, Name<'_>)> {
    let Shape::Stream {
        namespace, stream, ..
    } = shape
    else {
        return None;
    };
    Some((namespace, stream))
}

const fn cache(shape: Shape<'_>) -> Option<(Name<'_>, Name<'_>)> {
    let Shape::Cache {
        namespace, cache, ..
    } = shape
    else {
        return None;
    };
    Some((namespace, cache))
}

const fn key(shape: Shape<'_>) -> Option<(&str, (&str, Name<'_>))> {
    let Shape::CacheKey {
        namespace,
        cache,
        key,
        ..
    } = shape
    else {
        return None;
    };
    Some((namespace, (cache, key)))
}

const fn group(shape: Shape<'_>) -> Option<(Name<'_>, (Name<'_>, Name<'_>))> {
    let Shape::Group {
        namespace,
        stream,
        group,
        ..
    } = shape
    else {
        return None;
    };
    Some((namespace, (stream, group)))
}

const fn transaction(shape: Shape<'_>) -> Option<Name<'_>> {
    let Shape::Transaction { id, .. } = shape else {
        return None;
    };
    Some(id)
}

const fn kafka_group(shape: Shape<'_>) -> Option<Name<'_>> {
    let Shape::KafkaGroup { group, .. } = shape else {
        return None;
    };
    Some(group)
}

/// Builds a set from sorted names: `Any` first, then prefixes, then exact names.
fn set<'a>(names: impl Iterator<Item = Name<'a>>, texts: &mut TextsDraft) -> Names {
    let mut any = false;
    let mut prefixes = Vec::new();
    let mut exact = Vec::new();
    for name in names {
        match name {
            Name::Any => any = true,
            Name::Prefix(prefix) => prefixes.push(prefix),
            Name::Exact(name) => exact.push(name),
        }
    }
    Names::new(any, &prefixes, &exact, texts)
}

/// Builds a table from pairs that are sorted by their first element.
fn table<'a, T: Copy, V>(
    pairs: &[(&'a str, T)],
    texts: &mut TextsDraft,
    value: impl Fn(&[(&'a str, T)], &mut TextsDraft) -> V,
) -> Table<V> {
    let same = pairs.chunk_by(|one, next| one.0 == next.0);
    let entries = same.filter_map(|same| {
        let name = texts.add(same.first()?.0);
        Some((name, value(same, texts)))
    });
    Table(entries.collect())
}

fn sets<'a>(pairs: &[(&'a str, Name<'a>)], texts: &mut TextsDraft) -> Table<Names> {
    table(pairs, texts, |same, texts| {
        set(same.iter().map(|(_, name)| *name), texts)
    })
}

fn scoped<'a>(pairs: impl Iterator<Item = (Name<'a>, Name<'a>)>, texts: &mut TextsDraft) -> Scoped {
    let (everywhere, pairs) = split(pairs);
    Scoped {
        everywhere,
        spaces: sets(&pairs, texts),
    }
}

fn keys<'a>(
    triples: impl Iterator<Item = (&'a str, (&'a str, Name<'a>))>,
    texts: &mut TextsDraft,
) -> Table<Table<Names>> {
    let triples: Vec<_> = triples.collect();
    table(&triples, texts, |same, texts| {
        let pairs: Vec<_> = same.iter().map(|(_, pair)| *pair).collect();
        sets(&pairs, texts)
    })
}

fn groups<'a>(
    triples: impl Iterator<Item = (Name<'a>, (Name<'a>, Name<'a>))>,
    texts: &mut TextsDraft,
) -> Groups {
    let (everywhere, triples) = split(triples);
    let spaces = table(&triples, texts, |same, texts| {
        let (any, pairs) = split(same.iter().map(|(_, pair)| *pair));
        GroupSpace {
            any,
            streams: sets(&pairs, texts),
        }
    });
    Groups { everywhere, spaces }
}

/// Splits pairs by their first name. Returns whether any first name is a wildcard, and the pairs whose first name is
/// exact. A pair that starts with a wildcard can be dropped, because the grammar allows only wildcards after it.
fn split<'a, T>(pairs: impl Iterator<Item = (Name<'a>, T)>) -> (bool, Vec<(&'a str, T)>) {
    let mut any = false;
    let pairs = pairs.filter_map(|(first, rest)| match first {
        Name::Exact(first) => Some((first, rest)),
        Name::Any | Name::Prefix(_) => {
            any = true;
            None
        }
    });
    let pairs = pairs.collect();
    (any, pairs)
}

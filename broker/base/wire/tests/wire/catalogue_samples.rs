//! One of every call about the catalogue and of every reply.

use felix_wire::extension::raw::{
    CatalogueChange, CatalogueChanged, CatalogueCreate, CatalogueCreated, CatalogueDelete,
    CatalogueDeleted, CatalogueGet, CatalogueGot, CatalogueList, CatalogueListed,
};
use felix_wire::extension::requests::{Ask, Reply};

use crate::samples::Parts;

/// One of every call, in the order of their numbers.
pub(crate) fn asks(p: &Parts) -> Vec<Ask> {
    let is_cache = p.set;
    vec![
        CatalogueGet {
            is_cache,
            refresh: p.set,
        }
        .into(),
        CatalogueList {
            prefix: p.text(),
            after: p.text(),
            is_cache,
            only_readable: p.set,
            newer_than: p.number(),
        }
        .into(),
        CatalogueCreate {
            settings: p.value(),
            is_cache,
        }
        .into(),
        CatalogueDelete {
            incarnation: p.wide,
            is_cache,
        }
        .into(),
        CatalogueChange { patch: p.value() }.into(),
    ]
}

/// One of every reply, in the order of the numbers of their calls.
pub(crate) fn replies(p: &Parts) -> Vec<Reply> {
    vec![
        Reply::CatalogueGet(CatalogueGot {
            record: p.maybe(p.value()),
        }),
        Reply::CatalogueList(CatalogueListed {
            revision: p.wide,
            records: p.value(),
            more: p.set,
        }),
        Reply::CatalogueCreate(CatalogueCreated { is_new: p.set }),
        Reply::CatalogueDelete(CatalogueDeleted {}),
        Reply::CatalogueChange(CatalogueChanged {}),
    ]
}

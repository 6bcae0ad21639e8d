//! Reads many keys of a cache for one call.

use std::sync::Arc;

use felix_engine::cache::CacheOp;
use felix_wire::extension::Refused;
use felix_wire::extension::requests::{CacheGet, CacheGetMany, CacheGotMany, List, Slot};
use felix_wire::publish::Names;

use super::{Callbacks, PAGE_BYTES, Run, find, too_long};
use crate::operations::client::Client;

/// The most bytes that are read at once, before it is known whether they fit the page.
const AHEAD_BYTES: u64 = 16 * 1024 * 1024;

/// Reads the keys a few at a time. With large values, reading all at once could load far more than fits in a page.
pub(crate) async fn get_many(
    client: &Arc<Client>,
    names: &Names,
    many: CacheGetMany,
) -> Result<CacheGotMany, Refused> {
    let gets = many.keys.iter().map(|key| CacheOp::Get { key: key.into() });
    let record_bytes = find(client, names, gets).await?.spec().max_record_bytes;
    let at_once = (AHEAD_BYTES / u64::from(record_bytes).max(1)).max(1) as usize;
    let mut slots: Vec<Slot> = Vec::new();
    let mut bytes = 0;
    let mut keys = many.keys.iter().peekable();
    'page: while keys.peek().is_some() {
        let mut run = Run::new(Callbacks, 0);
        let some = keys.by_ref().take(at_once);
        let replies: Vec<_> = some
            .map(|key| run.push_awaited(names, CacheGet { key }))
            .collect();
        run.submit(client, names).await;
        for reply in replies {
            let entry = reply.await?.entry;
            bytes += entry.as_ref().map_or(0, |entry| entry.value.len() as u64);
            if bytes > PAGE_BYTES && !slots.is_empty() {
                break 'page;
            }
            slots.push(Slot { entry });
        }
    }
    let slots = List::build(slots).map_err(too_long)?;
    Ok(CacheGotMany { slots })
}

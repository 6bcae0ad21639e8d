//! Lists and describes transactional ids.

use std::sync::Arc;

use felix_engine::transactions::{Coordinator, Record, TransactionalId};
use felix_model::ShardIndex;
use felix_model::routing::transaction_shard;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::{List, Reply, Text};
use felix_wire::extension::transactions::{
    ParticipantListing, TransactionDescribe, TransactionList, TransactionListed, TransactionListing,
};

use super::{allow, coordinator, may_use};
use crate::operations::client::Client;
use crate::operations::submit::{Target, open};

/// The most ids and participants, counted together, in one page. This keeps a page far below the frame limit.
const PAGE_ITEMS_MAX: usize = 2_000;

pub(crate) async fn list(
    client: &Arc<Client>,
    request: &TransactionList,
) -> Result<Reply, Failure> {
    let after = TransactionalId {
        tenant: client.principal.tenant.as_str().into(),
        id: request.after.as_ref().map_or("", Text::as_str).into(),
    };
    let page = |core: &Coordinator| {
        let mut page = Vec::new();
        let mut items = 0;
        for (id, record) in core.records_after(&after) {
            if (request.unfinished && !record.state().is_unfinished())
                || !may_use(&client.principal, &id.id)
            {
                continue;
            }
            if items >= PAGE_ITEMS_MAX {
                return (page, true);
            }
            let listing = listing(id, record);
            items += 1 + listing.participants.len();
            page.push(listing);
        }
        (page, false)
    };
    read(client, ShardIndex(request.shard), page)
        .await
        .map(Reply::TransactionList)
}

pub(crate) async fn describe(
    client: &Arc<Client>,
    request: &TransactionDescribe,
) -> Result<Reply, Failure> {
    let id = allow(client, request.id.as_str())?;
    let page = |core: &Coordinator| {
        let found = core.record(&id).map(|record| listing(&id, record));
        (Vec::from_iter(found), false)
    };
    let shard = transaction_shard(&id.tenant, &id.id);
    read(client, shard, page)
        .await
        .map(Reply::TransactionDescribe)
}

async fn read(
    client: &Arc<Client>,
    shard: ShardIndex,
    page: impl FnOnce(&Coordinator) -> (Vec<TransactionListing>, bool),
) -> Result<TransactionListed, Failure> {
    let shared = &client.shared;
    let handle = shared.transactions.handle(&shared.shards);
    let shard = handle.index(shard.0)?;
    let actor = open(Target {
        client,
        handle,
        shard,
    })
    .await?;
    let (page, more) = coordinator(shared, shard, &actor).await?.read(page).await?;
    let transactions = List::build(page);
    Ok(TransactionListed {
        transactions: transactions
            .map_err(|it| Failure::new(Code::LimitExceeded, it.to_string()))?,
        more,
    })
}

fn listing(id: &TransactionalId, record: &Record) -> TransactionListing {
    let transaction = record.transaction.as_ref();
    let participants = transaction.into_iter().flat_map(|it| &it.participants);
    let participants = participants.map(|participant| ParticipantListing {
        kind: participant.kind.name().into(),
        namespace: Text::from(&*participant.namespace),
        name: Text::from(&*participant.name),
        shard: participant.shard.0,
    });
    let shown = transaction.filter(|it| !it.is_aborted_by_init || record.state().is_unfinished());
    TransactionListing {
        id: Text::from(&*id.id),
        producer: record.producer.id.0,
        epoch: record.producer.epoch,
        state: record.state().name().into(),
        timeout_ms: record.timeout_ms,
        started_ms: shown.map_or(-1, |it| it.started.0.cast_signed()),
        participants: List::build(participants).unwrap_or_default(),
    }
}

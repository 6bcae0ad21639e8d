//! Receives one object of a shard's history, and stores it below the prefix of the restored stream.
//!
//! A broker does this, and not the restoring program, because only brokers have the keys of history.

use std::io::Read as _;
use std::sync::Arc;

use bytes::Bytes;
use felix_engine::history::ObjectName;
use felix_meta::backup::ShardUpload;
use felix_process::http::Upload;
use felix_store::OBJECT_BYTES_MAX;

use super::refused::{UploadRefused, unavailable};
use super::{check_restoring, read_upload, source_and_target};
use crate::logs::stream::history::object_store::OpenStore;
use crate::logs::stream::history::shard_prefix;
use crate::operations::shared::BrokerContext;

pub(super) async fn receive(
    shared: &Arc<BrokerContext>,
    wanted: &ShardUpload,
    upload: Upload,
) -> Result<(), UploadRefused> {
    let (name, object) = read_upload(shared, wanted, upload, rename).await?;
    // The prefix of an abandoned restore is emptied only once, so look again after the slow part.
    check_restoring(shared, wanted)?;
    let open = writer(shared)?;
    open.check_owner().await.map_err(unavailable)?;
    Ok(Box::pin(open.store.put(&name, object)).await?)
}

/// Reads the object, and returns its new name and contents. Blocking.
fn rename(
    shared: &BrokerContext,
    wanted: &ShardUpload,
    upload: &mut Upload,
) -> Result<(String, Bytes), UploadRefused> {
    check_restoring(shared, wanted)?;
    let (source, target) = source_and_target(wanted)?;
    let from = wanted.object.as_deref().unwrap_or_default();
    let prefix = shard_prefix(source, wanted.source_incarnation, wanted.shard) + "/";
    let name = from.strip_prefix(&prefix).and_then(ObjectName::parse);
    let name = name.ok_or(UploadRefused::Invalid(
        "`object` is not an object of this shard",
    ))?;
    let to = format!(
        "{}/{name}",
        shard_prefix(target, wanted.incarnation, wanted.shard)
    );
    let mut object = Vec::new();
    upload.take(OBJECT_BYTES_MAX).read_to_end(&mut object)?;
    let renamed = writer(shared)?.store.keys().rename(from, &to, &object)?;
    Ok((to, renamed))
}

fn writer(shared: &BrokerContext) -> Result<Arc<OpenStore>, UploadRefused> {
    let store = &shared.shards.store;
    store.remote.writer().map_err(unavailable)
}

//! Admits a commit's cache writes, and passes them to their shards.

use std::collections::BTreeMap;
use std::sync::Arc;

use felix_engine::transactions::{Participant, Rejection, RejectionKind};
use felix_model::transaction::Control;
use felix_wire::error::{Code, Failure};
use felix_wire::extension::requests::List;
use felix_wire::extension::transactions::{CacheWrite, ParticipantAnswer, ParticipantControl};
use felix_wire::publish::Names;

use super::participant::{NotDone, rejected};
use crate::logs::transactions::Writes;
use crate::operations::client::Client;
use crate::operations::shared::Shared;

/// Checks the client's permissions, and sorts the cache writes by participant.
pub(crate) async fn admit(
    _client: &Client,
    caches: &List<CacheWrite>,
    _into: &mut BTreeMap<Participant, Writes>,
) -> Result<(), Failure> {
    match caches.is_empty() {
        true => Ok(()),
        false => Err(Failure::new(
            Code::FeatureNotEnabled,
            "transactions take no cache writes yet",
        )),
    }
}

/// Carries out a `Begin` or a marker. `None` if the catalogue lacks that incarnation.
pub(super) async fn control(
    _shared: &Arc<Shared>,
    _names: &Names,
    _ask: &ParticipantControl,
    _control: Control,
) -> Result<Option<ParticipantAnswer>, NotDone> {
    Ok(Some(rejected(Rejection {
        kind: RejectionKind::WriteRefused,
        message: "transactions take no cache writes yet".into(),
    })))
}

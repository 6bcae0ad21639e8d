//! Finds out which members of the control plane can be reached.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;
use tokio::time::timeout;

use crate::ledger::raft::Core;

/// A member that takes longer than this to answer a probe counts as unreachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(1);

/// Returns the numbers of this member and of every other member that answers a probe.
pub(crate) async fn reachable_members(core: &Arc<Core>) -> BTreeSet<u64> {
    let mut probes = JoinSet::new();
    for listed in core.members() {
        let core = Arc::clone(core);
        let member = listed.member;
        probes.spawn(async move {
            if member == core.member() {
                return Some(member);
            }
            let peer = core.peer(member)?;
            let answer = timeout(PROBE_TIMEOUT, core.hello(&peer)).await.ok()?.ok()?;
            // Compare storage ids, because a member that lost its disk still answers but cannot vote.
            (listed.storage == Some(answer.storage)).then_some(member)
        });
    }
    probes.join_all().await.into_iter().flatten().collect()
}

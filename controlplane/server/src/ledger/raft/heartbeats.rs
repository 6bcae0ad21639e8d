//! Pools broker heartbeats in the memory of the raft leader.

use std::sync::PoisonError;

use felix_meta::BrokerId;
use felix_meta::limits::BROKERS_MAX;

use super::core::Core;
use super::message::{Ask, Refused, Said};
use crate::ledger::HeartbeatCounts;

impl Core {
    pub(crate) async fn pool_heartbeats(&self, heard: &[BrokerId]) -> Option<HeartbeatCounts> {
        let leader = self.leader()?;
        if leader == self.options.member {
            return self.pool_heartbeats_here(heard).ok();
        }
        let (peer, ask) = (self.peer(leader)?, Ask::Heartbeats(heard.to_vec()));
        match self
            .caller
            .ask(&peer, None, ask, &[], self.options.timing.election_min)
            .await
        {
            Ok(Said::Heartbeats(counts)) => Some(counts),
            _ => None,
        }
    }

    pub(crate) fn pool_heartbeats_here(
        &self,
        heard: &[BrokerId],
    ) -> Result<HeartbeatCounts, Refused> {
        let leader = self.leader();
        if leader != Some(self.options.member) {
            return Err(Refused::NotLeader { leader });
        }
        let mut counts = self
            .heartbeats
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for id in heard.iter().filter(|id| id.0 as usize <= BROKERS_MAX) {
            *counts.entry(*id).or_default() += 1;
        }
        Ok(counts.clone())
    }
}

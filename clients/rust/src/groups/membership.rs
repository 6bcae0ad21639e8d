//! Joins, renews and leaves a group membership, which decides the shards that a consumer may poll.

use std::collections::BTreeSet;
use std::time::Duration;

use felix_wire::extension::requests::{
    List, MemberAssigned, MemberHeartbeat, MemberJoin, MemberLeave, MemberList, Text,
};

use super::Group;
use crate::calls::millis_u32;
use crate::error::{CallFailed, ConnectFailed, Refused};
use crate::keyed::unsendable;

/// Shortest time between two heartbeats, whatever the broker says.
const HEARTBEAT_MIN: Duration = Duration::from_millis(50);

/// A worker or consumer that has joined its group.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct GroupMember {
    /// The member's name.
    pub name: String,
    /// The shards that the member takes jobs from. In a shared group, these are all shards.
    pub shards: Vec<u32>,
    /// The time since the member's last heartbeat.
    pub last_seen: Duration,
}

impl Group {
    /// The group's members, ordered by name.
    pub async fn members(&self) -> Result<Vec<GroupMember>, CallFailed> {
        self.members_via(0).await
    }

    /// Like [`Self::members`], but asks `shard` instead of shard 0 whether the group is shared. The list is complete,
    /// even while the stream's other shards are down.
    pub async fn members_via(&self, shard: u32) -> Result<Vec<GroupMember>, CallFailed> {
        let listed = self
            .ask(MemberList {
                group: self.name.clone(),
            })
            .await?;
        let stored = self.shard_settings(shard).await?;
        let shared = stored.settings.is_some_and(|settings| settings.shared);
        let members = listed.members.iter().map(|member| GroupMember {
            name: member.member.to_string(),
            shards: if shared {
                (0..stored.shards).collect()
            } else {
                member.assigned.iter().collect()
            },
            last_seen: Duration::from_millis(member.silent_ms),
        });
        Ok(members.collect())
    }
}

/// One member's registration with its group.
#[derive(Debug)]
pub(super) struct Membership {
    group: Group,
    member: Text,
    session: Duration,
    state: MemberState,
}

#[derive(Clone, Copy, Debug)]
enum MemberState {
    Out,
    /// The member has joined. `connection` is the connection on which the last answer arrived.
    In {
        generation: u64,
        connection: Option<usize>,
    },
}

/// The shards that a member may poll, and when to send the next heartbeat.
#[derive(Debug)]
pub(super) struct Assigned {
    pub(super) shards: BTreeSet<u32>,
    pub(super) again: Duration,
    /// How long the assignment is valid, counted from the request. After that, the shards may be assigned to another
    /// member.
    pub(super) holds: Duration,
}

impl Membership {
    pub(super) fn new(group: Group, member: &str, session: Duration) -> Self {
        Self {
            group,
            member: member.into(),
            session,
            state: MemberState::Out,
        }
    }

    /// Tells the broker which shards this member holds, and returns the new assignment. Joins the group first if
    /// needed.
    pub(super) async fn renew(&mut self, held: &BTreeSet<u32>) -> Result<Assigned, CallFailed> {
        loop {
            let answered = match self.state {
                MemberState::Out => self.ask_to_join(held).await,
                MemberState::In { generation, .. } => self.heartbeat(generation, held).await,
            };
            let connection = self.group.client.inner.brokers.current_connection();
            match answered {
                Ok(assigned) => {
                    self.state = MemberState::In {
                        generation: assigned.generation,
                        connection,
                    };
                    let again = Duration::from_millis(assigned.heartbeat_ms.into());
                    return Ok(Assigned {
                        shards: assigned.assigned.iter().collect(),
                        again: again.max(HEARTBEAT_MIN),
                        holds: self.session,
                    });
                }
                Err(CallFailed::Refused(refused))
                    if refused.code == "stale_claim"
                        && self.may_join_again(&refused, connection) =>
                {
                    self.state = MemberState::Out;
                }
                // The call may have timed out waiting for a token. If no token is available yet, report the token error
                // instead of the timeout.
                Err(failed @ CallFailed::NotSent { .. }) => {
                    return Err(self.check_token().await.err().unwrap_or(failed));
                }
                Err(failed) => return Err(failed),
            }
        }
    }

    async fn check_token(&self) -> Result<(), CallFailed> {
        let token = self.group.client.inner.brokers.config.token.token().await;
        token
            .map(drop)
            .map_err(|failed| ConnectFailed::from(failed).into())
    }

    fn last_connection(&self) -> Option<usize> {
        match self.state {
            MemberState::In { connection, .. } => connection,
            MemberState::Out => None,
        }
    }

    /// Whether to rejoin after a `stale_claim` refusal. Usually the broker has just forgotten the member, after a long
    /// silence, a failover or a lost connection, and rejoining is right. The exception is `member_replaced` on an
    /// unchanged connection, which means that another process took the member's name.
    fn may_join_again(&self, refused: &Refused, connection: Option<usize>) -> bool {
        let replaced = refused.reason.as_deref() == Some("member_replaced");
        matches!(self.state, MemberState::In { .. })
            && (!replaced || self.last_connection() != connection)
    }

    async fn ask_to_join(&self, held: &BTreeSet<u32>) -> Result<MemberAssigned, CallFailed> {
        let request = MemberJoin {
            group: self.group.name.clone(),
            member: self.member.clone(),
            session_ms: millis_u32(self.session),
            held: List::build(held.iter().copied()).map_err(unsendable)?,
        };
        self.group.ask(request).await
    }

    async fn heartbeat(
        &self,
        generation: u64,
        held: &BTreeSet<u32>,
    ) -> Result<MemberAssigned, CallFailed> {
        let request = MemberHeartbeat {
            group: self.group.name.clone(),
            member: self.member.clone(),
            generation,
            held: List::build(held.iter().copied()).map_err(unsendable)?,
        };
        self.group.ask(request).await
    }

    /// Leaves the group, so that other members get the shards at once.
    pub(super) async fn leave(&mut self) {
        if !matches!(self.state, MemberState::In { .. }) || self.check_token().await.is_err() {
            return;
        }
        self.state = MemberState::Out;
        let request = MemberLeave {
            group: self.group.name.clone(),
            member: self.member.clone(),
        };
        if let Err(failed) = self.group.ask(request).await {
            tracing::debug!(%failed, "cannot leave the group; the membership will time out");
        }
    }
}

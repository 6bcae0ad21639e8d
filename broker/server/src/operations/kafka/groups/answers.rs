//! Encodes the coordinator's decisions as replies.

use felix_engine::coordinator::{HeartbeatRefused, MemberAssignment, NotCommitted, Partition};
use felix_engine::membership::{ClassicAnswer, Joined, MemberIdentity, MembershipRefused};
use felix_wire::extension::raw::{
    ConsumerHeld, ConsumerTopic, KafkaCommits, KafkaForgotten, KafkaHeartbeatReply, KafkaJoined,
    KafkaLeft, KafkaSynced, Left, Member, RawError,
};
use felix_wire::extension::requests::{Item, List, Reply as WireReply, Text};

/// A call whose answer comes later.
#[derive(Clone, Copy, Debug)]
pub(super) enum Parked {
    Join,
    Sync,
    Beat,
    Leave,
}

/// A call that is answered once its changes are committed to the log.
#[derive(Debug)]
pub(super) enum Reply {
    /// An offset commit, with an error code for each position. 0 means that the position passed its checks.
    Commit(Vec<i16>),
    /// A deletion of positions, with an error code for each position.
    Forget(Vec<i16>),
}

impl Reply {
    pub(super) fn done(self) -> WireReply {
        match self {
            Self::Commit(errors) => WireReply::KafkaCommit(KafkaCommits {
                error: 0,
                errors: list(errors),
            }),
            Self::Forget(errors) => WireReply::KafkaForget(KafkaForgotten {
                error: 0,
                errors: list(errors),
            }),
        }
    }

    /// The reply when the write failed or its outcome is unknown. The client retries.
    pub(super) fn failed(self) -> WireReply {
        let error = RawError::CoordinatorNotAvailable.number();
        let all = |errors: Vec<i16>| {
            let errors = errors.into_iter();
            errors
                .map(|wrong| if wrong == 0 { error } else { wrong })
                .collect()
        };
        match self {
            Self::Commit(errors) => Self::Commit(all(errors)).done(),
            Self::Forget(errors) => Self::Forget(all(errors)).done(),
        }
    }
}

/// Builds a list from items that are known to fit one frame.
pub(super) fn list<T: Item>(items: impl IntoIterator<Item = T>) -> List<T> {
    List::build(items).unwrap_or_default()
}

pub(super) fn refused(refused: &MembershipRefused) -> RawError {
    match refused {
        MembershipRefused::UnknownMember => RawError::UnknownMemberId,
        MembershipRefused::Fenced => RawError::FencedInstanceId,
        MembershipRefused::IllegalGeneration { .. } => RawError::IllegalGeneration,
        MembershipRefused::RebalanceInProgress => RawError::RebalanceInProgress,
        MembershipRefused::InconsistentProtocol => RawError::InconsistentGroupProtocol,
        MembershipRefused::InvalidSession { .. } => RawError::InvalidSessionTimeout,
        MembershipRefused::Full { .. } => RawError::GroupMaxSizeReached,
        MembershipRefused::IdRequired { .. } => RawError::MemberIdRequired,
        MembershipRefused::ShareGroup => RawError::GroupIdNotFound,
        MembershipRefused::NotCoordinator => RawError::NotCoordinator,
    }
}

pub(super) fn not_committed(why: &NotCommitted) -> RawError {
    match why {
        NotCommitted::Membership(why) => refused(why),
        NotCommitted::StaleEpoch { .. } => RawError::StaleMemberEpoch,
        NotCommitted::NoGroup => RawError::GroupIdNotFound,
    }
}

pub(super) fn text(name: &str) -> Text {
    Text::from(name)
}

pub(super) fn instance(who: &MemberIdentity) -> Option<Text> {
    who.instance.as_ref().map(|name| text(name.as_str()))
}

impl Parked {
    pub(super) fn answer(self, answer: Result<ClassicAnswer, MembershipRefused>) -> WireReply {
        match (self, answer) {
            (Self::Join, Ok(ClassicAnswer::Joined(joined))) => {
                WireReply::KafkaJoin(in_group(joined))
            }
            (Self::Join, answer) => WireReply::KafkaJoin(not_joined(answer)),
            (Self::Sync, answer) => WireReply::KafkaSync(synced(answer)),
            (Self::Beat, answer) => {
                let error = answer.as_ref().err().map_or(0, |why| refused(why).number());
                WireReply::KafkaHeartbeat(KafkaHeartbeatReply { error })
            }
            (Self::Leave, answer) => WireReply::KafkaLeave(left(answer)),
        }
    }
}

fn in_group(joined: Joined) -> KafkaJoined {
    let members = joined.members.iter().map(|member| Member {
        member: text(member.who.member.as_str()),
        instance: instance(&member.who),
        metadata: member.metadata.clone(),
    });
    KafkaJoined {
        error: 0,
        generation: joined.generation.into(),
        protocol_type: joined.protocol_type.map(|name| text(name.as_str())),
        protocol: joined.protocol.map(|name| text(name.as_str())),
        leader: text(joined.leader.as_str()),
        member: text(joined.member.as_str()),
        skip_assignment: joined.skip_assignment,
        members: list(members),
    }
}

fn not_joined(answer: Result<ClassicAnswer, MembershipRefused>) -> KafkaJoined {
    let (error, member) = match answer {
        Err(MembershipRefused::IdRequired { id }) => {
            (RawError::MemberIdRequired, text(id.as_str()))
        }
        Err(why) => (refused(&why), Text::default()),
        Ok(_) => (RawError::CoordinatorNotAvailable, Text::default()),
    };
    refuse_join(error, member)
}

pub(super) fn refuse_join(error: RawError, member: Text) -> KafkaJoined {
    KafkaJoined {
        error: error.number(),
        generation: -1,
        protocol_type: None,
        protocol: None,
        leader: Text::default(),
        member,
        skip_assignment: false,
        members: List::default(),
    }
}

fn synced(answer: Result<ClassicAnswer, MembershipRefused>) -> KafkaSynced {
    let error = match answer {
        Ok(ClassicAnswer::Synced {
            protocol_type,
            protocol,
            assignment,
        }) => {
            return KafkaSynced {
                error: 0,
                protocol_type: protocol_type.map(|name| text(name.as_str())),
                protocol: protocol.map(|name| text(name.as_str())),
                assignment,
            };
        }
        Err(why) => refused(&why),
        Ok(_) => RawError::CoordinatorNotAvailable,
    };
    KafkaSynced {
        error: error.number(),
        protocol_type: None,
        protocol: None,
        assignment: bytes::Bytes::new(),
    }
}

fn left(answer: Result<ClassicAnswer, MembershipRefused>) -> KafkaLeft {
    match answer {
        Ok(ClassicAnswer::Left(members)) => {
            let members = members.iter().map(|(who, outcome)| Left {
                member: text(who.member.as_str()),
                instance: instance(who),
                error: outcome
                    .as_ref()
                    .err()
                    .map_or(0, |why| refused(why).number()),
            });
            KafkaLeft {
                error: 0,
                members: list(members),
            }
        }
        Err(why) => KafkaLeft {
            error: refused(&why).number(),
            members: List::default(),
        },
        Ok(_) => KafkaLeft {
            error: RawError::CoordinatorNotAvailable.number(),
            members: List::default(),
        },
    }
}

/// Builds the heartbeat reply for a member of a KIP-848 group, in which the broker assigns the partitions.
pub(super) fn held(
    heard: Result<MemberAssignment, HeartbeatRefused>,
    heartbeat_ms: u32,
) -> ConsumerHeld {
    match heard {
        Ok(held) => ConsumerHeld {
            error: 0,
            message: None,
            epoch: held.epoch,
            heartbeat_ms,
            assigned: held.assigned.map(topics),
        },
        Err(why) => {
            let error = match &why {
                HeartbeatRefused::Membership(why) => refused(why),
                HeartbeatRefused::FencedEpoch { .. } => RawError::FencedMemberEpoch,
                HeartbeatRefused::Unreleased => RawError::UnreleasedInstanceId,
                HeartbeatRefused::Incomplete => RawError::InvalidRequest,
                HeartbeatRefused::OtherKind | HeartbeatRefused::NotShared => {
                    RawError::GroupIdNotFound
                }
            };
            not_held(error, &why.to_string())
        }
    }
}

pub(super) fn not_held(error: RawError, why: &str) -> ConsumerHeld {
    ConsumerHeld {
        error: error.number(),
        message: Some(text(why)),
        epoch: 0,
        heartbeat_ms: 0,
        assigned: None,
    }
}

/// Groups partitions by stream.
pub(super) fn topics(partitions: impl IntoIterator<Item = Partition>) -> List<ConsumerTopic> {
    let mut topics: std::collections::BTreeMap<u64, Vec<u32>> = std::collections::BTreeMap::new();
    for partition in partitions {
        topics
            .entry(partition.number)
            .or_default()
            .push(partition.shard);
    }
    list(topics.into_iter().map(|(number, shards)| ConsumerTopic {
        number,
        shards: list(shards),
    }))
}

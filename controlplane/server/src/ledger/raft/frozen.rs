//! The JSON forms of votes, log ids and memberships, on disk and between members. They never change.
//!
//! openraft is built without serde, so its types can be written only through `#[serde(with = "frozen")]`.

use std::collections::{BTreeMap, BTreeSet};

use serde::de::{DeserializeOwned, Error};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::frozen;
use super::types::{LeaderId, LogId, Member, Membership, StoredMembership, Vote};

/// A type of openraft that has a JSON form.
pub(crate) trait Frozen: Sized {
    type Form: Serialize + DeserializeOwned;

    fn to_form(&self) -> Self::Form;

    fn from_form(form: Self::Form) -> Result<Self, String>;
}

pub(crate) fn serialize<T: Frozen, S: Serializer>(value: &T, out: S) -> Result<S::Ok, S::Error> {
    value.to_form().serialize(out)
}

pub(crate) fn deserialize<'de, T: Frozen, D: Deserializer<'de>>(from: D) -> Result<T, D::Error> {
    T::from_form(T::Form::deserialize(from)?).map_err(D::Error::custom)
}

impl<T: Frozen> Frozen for Option<T> {
    type Form = Option<T::Form>;

    fn to_form(&self) -> Self::Form {
        self.as_ref().map(T::to_form)
    }

    fn from_form(form: Self::Form) -> Result<Self, String> {
        form.map(T::from_form).transpose()
    }
}

#[derive(Serialize, Deserialize)]
#[serde(remote = "LeaderId")]
struct LeaderIdForm {
    term: u64,
    node_id: u64,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct VoteForm {
    #[serde(with = "LeaderIdForm")]
    leader_id: LeaderId,
    committed: bool,
}

impl Frozen for Vote {
    type Form = VoteForm;

    fn to_form(&self) -> VoteForm {
        VoteForm {
            leader_id: self.leader_id,
            committed: self.committed,
        }
    }

    fn from_form(form: VoteForm) -> Result<Self, String> {
        Ok(Self {
            leader_id: form.leader_id,
            committed: form.committed,
        })
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct LogIdForm {
    #[serde(with = "LeaderIdForm")]
    leader_id: LeaderId,
    index: u64,
}

impl Frozen for LogId {
    type Form = LogIdForm;

    fn to_form(&self) -> LogIdForm {
        LogIdForm {
            leader_id: self.leader_id,
            index: self.index,
        }
    }

    fn from_form(form: LogIdForm) -> Result<Self, String> {
        Ok(Self::new(form.leader_id, form.index))
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct MembershipForm {
    configs: Vec<BTreeSet<u64>>,
    nodes: BTreeMap<u64, Member>,
}

impl Frozen for Membership {
    type Form = MembershipForm;

    fn to_form(&self) -> MembershipForm {
        MembershipForm {
            configs: self.get_joint_config().clone(),
            nodes: self.nodes().map(|(id, it)| (*id, it.clone())).collect(),
        }
    }

    fn from_form(form: MembershipForm) -> Result<Self, String> {
        Self::new(form.configs, form.nodes).map_err(|error| error.to_string())
    }
}

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredMembershipForm {
    #[serde(default, with = "frozen")]
    log_id: Option<LogId>,
    #[serde(with = "frozen")]
    membership: Membership,
}

impl Frozen for StoredMembership {
    type Form = StoredMembershipForm;

    fn to_form(&self) -> StoredMembershipForm {
        StoredMembershipForm {
            log_id: *self.log_id(),
            membership: self.membership().clone(),
        }
    }

    fn from_form(form: StoredMembershipForm) -> Result<Self, String> {
        Ok(Self::new(form.log_id, form.membership))
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::super::message::{PeerRequest, Reply};
    use super::super::records::Applied;
    use super::*;

    #[test]
    fn messages_keep_their_json_form() {
        let leader_id = json!({ "term": 7, "node_id": 2 });
        let vote = json!({ "leader_id": leader_id, "committed": true });
        let id = json!({ "leader_id": leader_id, "index": 41 });
        let nodes = json!({ "2": { "address": "b:1", "storage": "5042586d56148ec0" } });
        let members = json!({ "log_id": id, "membership": { "configs": [[2]], "nodes": nodes } });
        let meta =
            json!({ "last_log_id": id, "last_membership": members, "snapshot_id": "7-41-9" });
        assert_unchanged::<Vec<PeerRequest>>(&json!([
            { "append": { "vote": vote, "prev": id, "commit": null } },
            { "vote": { "vote": vote, "last_log_id": id } },
            { "snapshot_begin": { "vote": vote, "id": "7-41-9" } },
            { "snapshot_end": { "vote": vote, "meta": meta, "revision": 9, "sum": "00" } },
        ]));
        assert_unchanged::<Vec<Reply>>(&json!([
            "appended",
            "conflict",
            { "partly_appended": id },
            { "higher_vote": vote },
            { "vote": { "vote": vote, "vote_granted": false, "last_log_id": null } },
            { "installed": vote },
            { "index": id },
        ]));
    }

    #[test]
    fn the_checkpoint_of_a_member_that_never_joined_is_read() {
        let members = json!({ "log_id": null, "membership": { "configs": [], "nodes": {} } });
        assert_unchanged::<Applied>(
            &json!({ "log_id": null, "membership": members, "revision": 0 }),
        );
    }

    fn assert_unchanged<T: Serialize + DeserializeOwned>(written: &Value) {
        let read: T = serde_json::from_str(&written.to_string()).unwrap();
        assert_eq!(&serde_json::to_value(read).unwrap(), written);
    }
}

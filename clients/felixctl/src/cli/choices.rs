//! Lists the words that options take, with the value that each stands for.

use felix_meta::{Cleanup, Consistency, Delivery, Overflow, SyncMode, Timestamps};
use felix_model::Routing;

pub(super) const CLEANUP: &[(&str, Cleanup)] = &[
    ("delete", Cleanup::Delete),
    ("compact", Cleanup::Compact),
    ("compact_delete", Cleanup::CompactDelete),
];

pub(super) const CONSISTENCY: &[(&str, Consistency)] = &[
    ("leader", Consistency::Leader),
    ("quorum", Consistency::Quorum),
];

pub(super) const DELIVERY: &[(&str, Delivery)] = &[
    ("at-least-once", Delivery::AtLeastOnce),
    ("at-most-once", Delivery::AtMostOnce),
];

pub(super) const OVERFLOW: &[(&str, Overflow)] = &[
    ("drop_new", Overflow::DropNew),
    ("drop_old", Overflow::DropOld),
    ("block", Overflow::Block),
];

pub(super) const ROUTING: &[(&str, Routing)] = &[
    ("modulo", Routing::Modulo),
    ("jump_hash", Routing::JumpHash),
    ("murmur2", Routing::Murmur2),
];

pub(super) const SYNC: &[(&str, SyncMode)] = &[
    ("on_commit", SyncMode::OnCommit),
    ("periodic", SyncMode::Periodic),
    ("none", SyncMode::None),
];

pub(super) const TIMESTAMPS: &[(&str, Timestamps)] = &[
    ("create", Timestamps::Create),
    ("append", Timestamps::Append),
];

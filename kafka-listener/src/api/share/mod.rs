//! Share groups (KIP-932). A share group is the native group of the same name on each of its topics, so its records are
//! claimed and settled at the leaders of the partitions. The group's coordinator keeps the members and the settings.

mod acknowledge;
mod acquire;
mod calls;
mod exchange;
mod members;
mod offsets;
mod request;
mod response;
mod sessions;
mod settings;

pub(super) use self::exchange::{begin, readable};
pub(super) use self::members::{describe, heartbeat};
pub(super) use self::offsets::{
    alter as alter_offsets, begin_describe as describe_offsets, decode_describe,
    delete as delete_offsets, delete_group,
};
pub(super) use self::sessions::SessionOwner;
pub(crate) use self::sessions::ShareSessions;
pub(super) use self::settings::{
    change as change_settings, has_effect, list as list_settings, names as setting_names,
};

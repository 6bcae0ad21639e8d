//! Reads and changes a group's settings.

use felix_model::GroupSettings;
use felix_wire::extension::requests::{GroupConfigured, GroupSettingsGet, GroupSettingsSet};

use super::Group;
use crate::error::CallFailed;

impl Group {
    /// The group's settings. For a group that was never used, returns [`GroupSettings::SHARED`], the settings that its
    /// first worker would create it with.
    pub async fn settings(&self) -> Result<GroupSettings, CallFailed> {
        let (settings, _) = self.find_settings().await?;
        Ok(settings)
    }

    /// Changes the settings on every shard. Running workers pick up the change within seconds. If the group does not
    /// exist, it is created at the oldest record.
    ///
    /// # Errors
    /// [`CallFailed`]; the reason is `bad_group_settings` when [`GroupSettings::check`] fails. After any other error,
    /// only some shards may have the new settings, so call this method again.
    pub async fn set_settings(&self, settings: GroupSettings) -> Result<(), CallFailed> {
        let set = |shard| {
            self.ask(GroupSettingsSet {
                shard,
                group: self.name.clone(),
                settings,
            })
        };
        for shard in 1..set(0).await?.shards {
            set(shard).await?;
        }
        Ok(())
    }

    /// Returns the settings from the first shard on which the group exists, and the stream's shard count.
    pub(super) async fn find_settings(&self) -> Result<(GroupSettings, u32), CallFailed> {
        let mut shard = 0;
        loop {
            let GroupConfigured { shards, settings } = self.shard_settings(shard).await?;
            shard += 1;
            if settings.is_some() || shard >= shards {
                return Ok((settings.unwrap_or(GroupSettings::SHARED), shards));
            }
        }
    }

    pub(super) async fn shard_settings(&self, shard: u32) -> Result<GroupConfigured, CallFailed> {
        self.ask(GroupSettingsGet {
            shard,
            group: self.name.clone(),
        })
        .await
    }
}

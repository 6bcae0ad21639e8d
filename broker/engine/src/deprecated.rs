//! Keeps the former names of public types working.

macro_rules! renamed {
    ($module:ident: $($old:ident $(<$life:lifetime>)? = $new:ident,)*) => {$(
        #[doc = concat!("The former name of `", stringify!($new), "`.")]
        #[deprecated]
        pub type $old $(<$life>)? = crate::$module::$new $(<$life>)?;
    )*};
}

/// The former name of [`crate::kafka_groups`].
pub mod teams {
    pub use crate::kafka_groups::*;

    renamed! { kafka_groups:
        Kept = GroupRecord, KeptMember = MemberRecord, TeamAnswer = GroupAnswer, TeamEffect = GroupEffect,
        TeamId = GroupId, TeamOptions = GroupOptions, TeamState = GroupState, TeamView<'a> = GroupView,
        CommitAsk = OffsetCommit, Held = MemberAssignment, NotHeld = HeartbeatRefused,
    }
}

pub(crate) mod membership {
    renamed! { membership:
        Assigned = NativeGroup, AssignedAnswer = NativeAnswer, AssignedEffect = NativeEffect,
        AssignedInput = NativeInput, AssignedOptions = NativeOptions, JoinLed = ClassicJoin, Led = ClassicGroup,
        LedAnswer = ClassicAnswer, LedEffect = ClassicEffect, LedInput = ClassicInput, LedOptions = ClassicOptions,
        LedState = ClassicState, SyncLed = ClassicSync,
    }
}

pub(crate) mod groups {
    renamed! { groups:
        Ask = GroupRequest, LaneRefused = GroupLogRefused, LetterView = DeadLetterView, Place = LogKind,
    }
}

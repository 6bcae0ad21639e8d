//! Keeps the former names of public types working.

macro_rules! renamed {
    ($module:ident: $($old:ident $(<$life:lifetime>)? = $new:ident,)*) => {$(
        #[doc = concat!("The former name of `", stringify!($new), "`.")]
        #[deprecated]
        pub type $old $(<$life>)? = crate::$module::$new $(<$life>)?;
    )*};
}

/// The former name of [`crate::coordinator`].
pub mod teams {
    pub use crate::coordinator::*;

    renamed! { coordinator:
        Kept = GroupRecord, KeptMember = MemberRecord, TeamAnswer = GroupAnswer, TeamEffect = GroupEffect,
        TeamId = GroupId, TeamOptions = GroupOptions, TeamState = GroupState, TeamView<'a> = GroupView,
        CommitAsk = OffsetCommit, Held = MemberAssignment, NotHeld = HeartbeatRefused,
    }
}

pub(crate) mod membership {
    renamed! { membership:
        JoinLed = ClassicJoin, Led = ClassicGroup,
        LedAnswer = ClassicAnswer, LedEffect = ClassicEffect, LedInput = ClassicInput, LedOptions = ClassicOptions,
        LedState = ClassicState, SyncLed = ClassicSync,
    }
}

pub(crate) mod groups {
    renamed! { groups:
        Ask = GroupRequest, LaneRefused = GroupLogRefused, LetterView = DeadLetterView, Place = LogKind,
    }

    impl crate::groups::LogKind {
        /// The former name of [`Self::Group`].
        #[deprecated]
        #[expect(non_upper_case_globals, reason = "it was a variant")]
        pub const Lane: Self = Self::Group;
    }

    impl crate::groups::Groups {
        /// The former name of [`Self::group_log_end`].
        #[deprecated]
        pub fn lane_end(&self) -> felix_model::Offset {
            self.group_log_end()
        }
    }
}

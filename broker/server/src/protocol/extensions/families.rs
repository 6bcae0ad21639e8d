//! Gathers the calls that were read together by their [family](crate::operations::families), and by stream or cache.

use std::sync::Arc;

use felix_wire::extension::ExtensionFrame;
use felix_wire::extension::requests::Call;
use felix_wire::publish::Names;

use super::calls::StreamCaller;
use crate::operations::cache::{self, Run};
use crate::operations::caller::Caller as _;
use crate::operations::families::{
    CacheCall, CommitCall, KafkaGroupCall, MemberCall, RawCall, SortedCall, TransactionCall, sort,
};
use crate::operations::groups::calls::GroupCall;
use crate::protocol::answers::AnswerQueue;

/// The calls of one family on one stream or cache, in the order they arrived.
#[derive(Debug)]
pub(crate) struct Turn<C> {
    /// Tenant, namespace, and the stream or cache.
    pub(crate) names: Names,
    pub(crate) requests: Vec<(C, StreamCaller)>,
}

/// The calls that were read from a client stream and are not submitted yet.
#[derive(Default)]
pub(crate) struct GatheredCalls {
    families: Vec<Family>,
    /// The length of the last run. The next one is likely to be as long.
    last_run: usize,
}

/// Declares a [`Turn`] for each variant of [`SortedCall`].
macro_rules! turns {
    ($( $family:ident($call:ty), )+) => {
        /// Calls that are submitted together.
        pub(crate) enum Family {
            /// Calls on single keys of one cache, with their frames.
            Keys(Names, Run<Arc<AnswerQueue>>),
            $( $family(Turn<$call>), )+
        }

        impl GatheredCalls {
            /// Queues a call behind the earlier calls of its family on the same stream or cache.
            pub(crate) fn push(&mut self, Call { names, ask }: Call, caller: StreamCaller) {
                match sort(ask) {
                    $( Ok(SortedCall::$family(call)) => {
                        self.push_to(names, call, caller, Family::$family, |family| match family {
                            Family::$family(turn) => Some(turn),
                            _ => None,
                        });
                    } )+
                    Err(failure) => caller.fail(failure),
                }
            }
        }
    };
}

turns! {
    Caches(CacheCall),
    Commits(CommitCall),
    Groups(Box<dyn GroupCall>),
    Members(MemberCall),
    Raw(RawCall),
    Transactions(TransactionCall),
    KafkaGroups(KafkaGroupCall),
}

impl GatheredCalls {
    /// Adds a call on a single key to the run of its cache. The caller must count it in `answers`.
    ///
    /// # Errors
    /// Gives the frame back if it is anything else, or malformed.
    pub(crate) fn push_frame(
        &mut self,
        frame: ExtensionFrame,
        answers: &Arc<AnswerQueue>,
    ) -> Result<(), ExtensionFrame> {
        let Some(decode) = cache::decode(frame.kind) else {
            return Err(frame);
        };
        // Search from the end, because a call most often uses the same cache as the previous one.
        for family in self.families.iter_mut().rev() {
            if let Family::Keys(names, run) = family
                && frame.body.starts_with(names.raw())
            {
                let Some(op) = decode(&frame, names) else {
                    return Err(frame);
                };
                run.push(op, frame);
                return Ok(());
            }
        }
        let names = frame.names().ok();
        let Some((op, names)) = names.and_then(|names| Some((decode(&frame, &names)?, names)))
        else {
            return Err(frame);
        };
        let mut run = Run::new(Arc::clone(answers), std::mem::take(&mut self.last_run));
        run.push(op, frame);
        self.families.push(Family::Keys(names, run));
        Ok(())
    }

    fn push_to<C>(
        &mut self,
        names: Names,
        call: C,
        caller: StreamCaller,
        family: fn(Turn<C>) -> Family,
        turn_of: fn(&mut Family) -> Option<&mut Turn<C>>,
    ) {
        let mut turns = self.families.iter_mut().rev().filter_map(turn_of);
        match turns.find(|turn| turn.names.raw() == names.raw()) {
            Some(turn) => turn.requests.push((call, caller)),
            None => {
                let requests = vec![(call, caller)];
                self.families.push(family(Turn { names, requests }));
            }
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.families.is_empty()
    }

    /// Takes the calls. The families are in the order of their first calls.
    pub(crate) fn take(&mut self) -> Vec<Family> {
        if let Some(Family::Keys(_, run)) = self.families.first() {
            self.last_run = run.len();
        }
        std::mem::take(&mut self.families)
    }
}

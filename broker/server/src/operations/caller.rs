//! The way back to the sender of a binary call.

use felix_wire::error::Failure;
use felix_wire::extension::Refused;
use felix_wire::extension::requests::Reply;

/// Answers one call. Dropping it unanswered tells the client that the outcome is unknown.
pub(crate) trait Caller: Sized + Send + 'static {
    fn answer(self, outcome: Result<Reply, Refused>);

    fn fail(self, failure: Failure) {
        self.answer(Err(failure.into()));
    }

    /// Like [`Self::answer`], for a failure without a number.
    fn reply(self, reply: Result<Reply, Failure>) {
        self.answer(reply.map_err(Into::into));
    }
}

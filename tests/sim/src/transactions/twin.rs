//! Breaks one rule of the protocol at a time, by changing what the engine is told or what becomes of its effects.

use felix_engine::Shard;
use felix_engine::transactions::{Call, Gate, Message, Record, Ruling, State, Writer};
use felix_model::transaction::{Control, ProducerEpoch, Stamp, Step};

use super::check::Cause;
use super::world::World;

/// A deliberate defect that the checks must catch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Twin {
    /// Sends `Begin` before the participant is committed to the id's record.
    BeginsBeforeRecord,
    /// Answers an `Add` before `Begin` is committed.
    AnswersBeforeBegin,
    /// Sends markers before the decision is committed.
    MarksBeforeDecision,
    /// Starts an id's next transaction before the markers are committed.
    SkipsMarkers,
    /// A coordinator answers without confirming that it leads.
    AnswersAlone,
    /// A participant refuses a write for lack of a transaction without confirming that it leads.
    RefusesAlone,
    /// `Init` does not abort the open transaction on its participants.
    InitLeavesOpen,
    /// `Init` does not raise the epoch.
    InitKeepsEpoch,
    /// A timeout does not raise the epoch.
    TimeoutKeepsEpoch,
    /// The coordinator serves older epochs.
    ServesOldEpochs,
    /// A transactional batch needs no open transaction.
    WritesOutside,
    /// A batch may join a transaction of another epoch.
    IgnoresBatchEpoch,
    /// A duplicate is acknowledged although its original is in an earlier transaction.
    AcksOldDuplicate,
    /// A marker ends any transaction of its producer.
    EndsAnyNumber,
    /// `Begin` is accepted below the fence.
    IgnoresFence,
    /// A marker whose transaction is not open is never appended.
    DropsEarlyMarker,
    /// A marker whose transaction is not open is always appended.
    AppendsRepeatedMarker,
    /// A replica holds a transaction's batch without flushing it.
    SkipsFlush,
    /// `End` needs no current stamp.
    IgnoresEndStamp,
    /// A transaction in one request needs no current stamp.
    IgnoresOneRequestStamp,
    /// A new coordinator takes an interrupted transaction in one request for one whose records are all written.
    ForgetsOneRequest,
    /// AddOffsetsToTxn needs no current stamp.
    IgnoresAddStamp,
    /// A call without a stamp counts as current.
    TrustsMissingStamp,
    /// A transaction takes offsets from any connection.
    IgnoresTags,
    /// A repeat of the pending offsets may overtake newer ones that are being written.
    ComparesStoredTags,
    /// A transaction commits although its claim on a job is lost.
    IgnoresLostClaim,
    /// A new leader forgets which jobs are reserved.
    ForgetsReservations,
    /// Compaction goes past the stable mark.
    CompactsPastStable,
    /// Compaction lets an aborted record replace a committed one.
    AbortedReplaces,
    /// Compaction removes a coordinator's newest marker.
    CompactsFence,
    /// A backup notes the ends while coordinators decide.
    BackupSkipsPause,
    /// A backup does not wait for the markers of earlier decisions.
    BackupSkipsMarkers,
    /// A backup goes on although a pause has run out or a leader has changed.
    BackupNeverRestarts,
}

/// The way in which a participant takes a batch.
pub(super) enum Handling {
    /// Its gate decides.
    Checked,
    /// It is appended behind the gate's back.
    Unchecked,
    /// It is acknowledged and dropped.
    Acknowledged,
}

/// Whether the coordinator hears that a record is committed as soon as it is written.
pub(super) fn trusts_write(world: &World, record: &Record) -> bool {
    (world.is(Twin::BeginsBeforeRecord) && record.state() == State::Open)
        || (world.is(Twin::MarksBeforeDecision) && record.decision().is_some())
}

/// Whether the coordinator hears that a message is committed as soon as it is sent.
pub(super) fn trusts_message(world: &World, message: &Message) -> bool {
    match message.control.step {
        Step::Begin { .. } => world.is(Twin::AnswersBeforeBegin) && message.writes_of.is_none(),
        Step::Marker(_) => world.is(Twin::SkipsMarkers),
    }
}

/// Whether the defect shows only in a backup. Such a run takes more of them.
pub(super) fn needs_backups(world: &World) -> bool {
    use Twin::{BackupNeverRestarts, BackupSkipsMarkers, BackupSkipsPause};
    [BackupSkipsPause, BackupSkipsMarkers, BackupNeverRestarts]
        .into_iter()
        .any(|it| world.is(it))
}

/// Whether a message is not sent at all.
pub(super) fn withholds(world: &World, message: &Message) -> bool {
    let successor = || world.checker.successors.get(&message.control.producer);
    world.is(Twin::InitLeavesOpen) && successor().is_some_and(|it| it.1 == Cause::Init)
}

/// A stored record as a new coordinator sees it.
pub(super) fn recall(world: &World, mut record: Record) -> Record {
    if let Some(transaction) = &mut record.transaction {
        transaction.is_one_request &= !world.is(Twin::ForgetsOneRequest);
    }
    record
}

/// The epoch that a producer passes for.
pub(super) fn alias(world: &World, producer: ProducerEpoch) -> ProducerEpoch {
    let twin = |cause| match cause {
        Cause::Init => Twin::InitKeepsEpoch,
        Cause::Timeout => Twin::TimeoutKeepsEpoch,
    };
    let successor = world.checker.successors.get(&producer);
    let same = successor.filter(|it| world.is(twin(it.1)));
    same.map_or(producer, |it| alias(world, it.0))
}

pub(super) fn change_call(world: &World, call: &mut Call, record: Option<&Record>) {
    let Some(record) = record else { return };
    let (producer, stamp, twin) = match call {
        Call::Add {
            producer, stamp, ..
        } => (producer, stamp.as_mut(), Twin::IgnoresAddStamp),
        Call::End {
            producer, stamp, ..
        } => (producer, Some(stamp), Twin::IgnoresEndStamp),
        Call::OneRequest {
            producer, stamp, ..
        } => (producer, Some(stamp), Twin::IgnoresOneRequestStamp),
        Call::Init { .. } | Call::Abort => return,
    };
    *producer = match world.is(Twin::ServesOldEpochs) {
        true => record.producer,
        false => alias(world, *producer),
    };
    if let Some(stamp) = stamp
        && (world.is(twin) || (world.is(Twin::TrustsMissingStamp) && *stamp == Stamp::default()))
    {
        *stamp = record.stamp;
    }
}

pub(super) fn change_write(
    world: &World,
    shard: &Shard,
    writer: &mut Writer,
    sequence: i32,
) -> Handling {
    writer.producer = alias(world, writer.producer);
    let Some(open) = shard.transactions().admitted().open(writer.producer.id) else {
        return match world.is(Twin::WritesOutside) {
            true => Handling::Unchecked,
            false => Handling::Checked,
        };
    };
    if world.is(Twin::IgnoresBatchEpoch) {
        writer.producer = open.control.producer;
    }
    let sent = (writer.producer.id, writer.producer.epoch, sequence);
    let is_old_duplicate = || {
        let mut earlier = (shard.producers().iter_kafka()).filter(|it| it.base < open.offset);
        earlier.any(|it| (it.produced.producer, it.produced.epoch, it.produced.first) == sent)
    };
    match world.is(Twin::AcksOldDuplicate) && is_old_duplicate() {
        true => Handling::Acknowledged,
        false => Handling::Checked,
    }
}

pub(super) fn change_control(world: &World, gate: &Gate, control: &mut Control) -> Handling {
    let open = gate.open(control.producer.id).map(|it| it.control.number);
    match (world.plan.twin, control.step) {
        (Some(Twin::IgnoresFence), Step::Begin { .. }) => {
            control.position = control.position.max(gate.fence(control.coordinator));
        }
        (Some(Twin::EndsAnyNumber), Step::Marker(_)) => {
            control.number = open.unwrap_or(control.number);
        }
        (Some(Twin::DropsEarlyMarker), Step::Marker(_))
            if open != Some(control.number) && gate.judge(control) == Ruling::Append =>
        {
            return Handling::Acknowledged;
        }
        (Some(Twin::AppendsRepeatedMarker), Step::Marker(_))
            if gate.judge(control) == Ruling::Acknowledge =>
        {
            return Handling::Unchecked;
        }
        _ => {}
    }
    Handling::Checked
}

//! The crate's integration tests, linked as one program.

mod backup;
mod common;
mod compaction;
mod compaction_crash;
mod compaction_live;
mod compaction_tools;
mod compaction_transactions;
mod crash;
mod damage;
mod fixtures;
mod journal;
mod log;
mod mend;
mod replica;
mod retention;
mod spelling;
mod write_ahead;

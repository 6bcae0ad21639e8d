//! Writes and reads the audit log.
//!
//! The ledger already records each change with its author. This module adds events that change nothing, mostly
//! refusals. It counts repeats and writes them every few seconds, so that a flood costs only a few lines.

mod buffer;
mod expiry;
mod index;

pub(crate) use buffer::{AuditBuffer, Note};
pub(crate) use expiry::expire_rows;
pub(crate) use index::{AuditQuery, Index};

//! Keeps this broker a member of its cluster: joins it, reports to it, probes its peers and leaves it.

pub(super) mod isolation;
pub(super) mod join;
pub(super) mod linger;
pub(super) mod may_join;
mod port_probes;
mod probes;
mod report;
mod requests;

//! Checks the members' records and the clients' answers against a single history.

use std::collections::BTreeMap;
use std::fmt;

use bytes::Bytes;

/// A promise of the ledger.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Check {
    /// Each revision has one record, which is the same on all members and never changes.
    Agreement,
    /// An acknowledged append is in the ledger in full, at its revision.
    Durable,
    /// A refused append is not in the ledger.
    Refused,
    /// No append is stored twice or in part.
    Once,
    /// A confirmed read includes every append acknowledged before it, and never goes backwards.
    Confirmed,
    /// A member restarts without help after any kind of crash.
    Start,
    /// A member stops by itself only if its disk fails.
    Running,
    /// Once the faults stop, all members soon agree.
    Liveness,
    /// An isolated leader stops claiming to lead.
    Leadership,
    /// The same seed always gives the same run.
    Determinism,
}

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Violation {
    /// The check that failed.
    pub check: Check,
    /// A description of the failure.
    pub detail: String,
}

impl fmt::Display for Violation {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{:?}: {}", self.check, self.detail)
    }
}

/// The outcome of an append, as the client sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Told {
    Done,
    Raced,
    /// The append definitely failed.
    Not,
    /// The outcome is unknown.
    Unsure,
}

/// One append of a client. All of its records begin with its name.
#[derive(Clone, Debug)]
pub(crate) struct Appended {
    pub(crate) name: String,
    pub(crate) expected: u64,
    pub(crate) records: Vec<Bytes>,
    pub(crate) told: Told,
}

/// The records and answers observed in a run.
#[derive(Debug, Default)]
pub(crate) struct History {
    /// Each revision's record, as it was first seen on any member.
    records: Vec<Bytes>,
    appends: Vec<Appended>,
    /// The newest revision that any client has had acknowledged or confirmed.
    known: u64,
    /// The highest acknowledged generation of each session.
    pub(crate) refreshed: BTreeMap<String, u64>,
    pub(crate) violations: Vec<Violation>,
}

/// Further violations would add no information.
const VIOLATIONS_MAX: usize = 20;

impl History {
    pub(crate) fn violate(&mut self, check: Check, detail: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.violations.push(Violation { check, detail });
        }
    }

    /// The newest revision that any client has seen.
    pub(crate) fn known(&self) -> u64 {
        self.known
    }

    pub(crate) fn len(&self) -> u64 {
        self.records.len() as u64
    }

    pub(crate) fn records(&self) -> &[Bytes] {
        &self.records
    }

    pub(crate) fn appends(&self) -> &[Appended] {
        &self.appends
    }

    /// Checks the records that a member has after a revision, and adds the new ones to the history.
    pub(crate) fn shown(&mut self, member: u64, after: u64, records: &[Bytes]) {
        for (at, record) in (after..).zip(records) {
            let index = usize::try_from(at).unwrap_or(usize::MAX);
            match self.records.get(index) {
                Some(known) if known == record => {}
                Some(known) => {
                    let detail = format!(
                        "member {member} has {record:?} at revision {}, but {known:?} was seen there",
                        at + 1
                    );
                    self.violate(Check::Agreement, detail);
                    return;
                }
                None if index == self.records.len() => self.records.push(record.clone()),
                None => {
                    let detail = format!(
                        "member {member} has revision {}, but earlier revisions are missing",
                        at + 1
                    );
                    self.violate(Check::Agreement, detail);
                    return;
                }
            }
        }
    }

    /// Records the answer to an append.
    pub(crate) fn answered(&mut self, appended: Appended) {
        if appended.told == Told::Done {
            let upto = appended.expected + appended.records.len() as u64;
            self.known = self.known.max(upto);
        }
        self.appends.push(appended);
    }

    /// Checks a confirmed read. `known` is the newest revision that any client had seen when the read began.
    pub(crate) fn confirmed(&mut self, member: u64, known: u64, revision: u64) {
        if revision < known {
            let detail = format!(
                "member {member} confirmed revision {revision} after revision {known} was known"
            );
            self.violate(Check::Confirmed, detail);
        }
        self.known = self.known.max(revision);
    }

    /// Checks every answer against the history. Call it after reading all members' records.
    pub(crate) fn conclude(&mut self) {
        let mut places: BTreeMap<Bytes, Vec<u64>> = BTreeMap::new();
        for (at, record) in (0..).zip(&self.records) {
            places.entry(record.clone()).or_default().push(at);
        }
        for (record, at) in places.iter().filter(|(_, at)| at.len() > 1) {
            let detail = format!("{record:?} is stored {} times, at {at:?}", at.len());
            self.violate(Check::Once, detail);
        }
        for appended in std::mem::take(&mut self.appends) {
            let Appended {
                name,
                expected,
                records,
                told,
            } = &appended;
            let found: Vec<Option<u64>> = records
                .iter()
                .map(|record| places.get(record).and_then(|at| at.first().copied()))
                .collect();
            let right: Vec<Option<u64>> = (*expected..).take(records.len()).map(Some).collect();
            let is_there = found == right;
            let is_absent = found.iter().all(Option::is_none);
            match told {
                Told::Done if !is_there => self.violate(
                    Check::Durable,
                    format!("{name} was acknowledged after revision {expected}, but is at {found:?}"),
                ),
                Told::Raced | Told::Not if !is_absent => self.violate(
                    Check::Refused,
                    format!("{name} was refused ({told:?}) after revision {expected}, but is at {found:?}"),
                ),
                Told::Unsure if !is_there && !is_absent => self.violate(
                    Check::Once,
                    format!("{name} after revision {expected} is only partly stored, at {found:?}"),
                ),
                Told::Done | Told::Raced | Told::Not | Told::Unsure => {}
            }
            self.appends.push(appended);
        }
    }
}

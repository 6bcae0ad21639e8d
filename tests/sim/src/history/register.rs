//! The sequential model of a cache key: its value, version and expiry.

use super::linear::Sequential;

/// A key of a cache.
#[derive(Debug)]
pub struct Register;

/// The state of a key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Default)]
pub struct Held {
    entry: Option<Entry>,
    /// The highest version observed so far. Later writes must get higher ones.
    newest: Option<u64>,
}

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Entry {
    /// Values are told apart by the number of the put that wrote them.
    value: u64,
    /// `None` until an answer reveals it.
    version: Option<u64>,
    /// The earliest and latest time of expiry, inclusive. `None` if the entry never expires.
    expires: Option<(u64, u64)>,
}

/// The inclusive range of times in which something happened, in milliseconds on the broker's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Window {
    /// The earliest time.
    pub from: u64,
    /// The latest time.
    pub to: u64,
}

/// The condition of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// No condition.
    Anything,
    /// No live entry.
    Absent,
    /// A live entry of this version.
    Version(u64),
}

/// The answer to a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Written {
    /// The write succeeded.
    Done {
        /// The version that a put created.
        version: Option<u64>,
        /// The value and version that a delete removed.
        removed: Option<(u64, u64)>,
    },
    /// The condition failed. Holds the version of the live entry, if any.
    Unmet(Option<u64>),
    /// The outcome is unknown.
    Unknown,
}

/// One call, with the window in which the broker may have read its clock.
#[derive(Clone, Debug)]
pub enum Call {
    /// Sets the key.
    Put {
        /// The number of this put.
        value: u64,
        /// The time to live, in milliseconds.
        ttl: Option<u64>,
        /// The condition.
        expect: Expect,
        /// When the broker handled the call.
        window: Window,
        /// The outcome.
        answer: Written,
    },
    /// Deletes the key.
    Delete {
        /// The condition.
        expect: Expect,
        /// When the broker handled the call.
        window: Window,
        /// The outcome.
        answer: Written,
    },
    /// Reads the key.
    Get {
        /// When the broker handled the call.
        window: Window,
        /// The value and version that were read.
        answer: Option<(u64, u64)>,
    },
}

impl Held {
    /// The possible views of the key within a window: the live entry, no entry, or both if it may have expired.
    fn views(&self, window: Window) -> impl Iterator<Item = Option<&Entry>> {
        let expires = |entry: &Entry| entry.expires;
        let live = self
            .entry
            .as_ref()
            .filter(|entry| expires(entry).is_none_or(|(_, latest)| latest > window.from));
        let gone = match &self.entry {
            None => true,
            Some(entry) => expires(entry).is_some_and(|(earliest, _)| earliest <= window.to),
        };
        live.map(Some).into_iter().chain(gone.then_some(None))
    }

    /// The state after an answer reveals the live entry's version. `None` if that version is impossible.
    fn told(&self, version: u64) -> Option<Self> {
        let entry = self.entry.as_ref()?;
        match entry.version {
            Some(known) => (known == version).then(|| self.clone()),
            None => self
                .newest
                .is_none_or(|newest| newest < version)
                .then(|| Self {
                    entry: Some(Entry {
                        version: Some(version),
                        ..entry.clone()
                    }),
                    newest: Some(version),
                }),
        }
    }

    fn removed(&self) -> Self {
        Self {
            entry: None,
            newest: self.newest,
        }
    }

    /// The state after an answer reports the live entry's version, or that there is no entry.
    fn seen(&self, view: Option<&Entry>, version: Option<u64>) -> Option<Self> {
        match (view, version) {
            (Some(_), Some(version)) => self.told(version),
            // Keep an expired entry: a call that began earlier may have been decided while it was still live.
            (None, None) => Some(self.clone()),
            (Some(_), None) | (None, Some(_)) => None,
        }
    }

    /// Evaluates the condition in each possible view. Returns each resulting state, and whether the condition held.
    fn judged(&self, expect: Expect, window: Window) -> Vec<(Self, bool)> {
        let mut judged = Vec::new();
        for view in self.views(window) {
            match (expect, view) {
                (Expect::Anything, _) | (Expect::Absent, None) => {
                    judged.push((self.clone(), true));
                }
                (Expect::Absent, Some(_)) | (Expect::Version(_), None) => {
                    judged.push((self.clone(), false));
                }
                (Expect::Version(version), Some(entry)) => {
                    judged.extend(self.told(version).map(|told| (told, true)));
                    if entry.version != Some(version) {
                        judged.push((self.clone(), false));
                    }
                }
            }
        }
        judged
    }
}

impl Sequential for Register {
    type State = Held;
    type Call = Call;

    fn after(&self, state: &Held, call: &Call) -> Vec<Held> {
        match call {
            Call::Get { window, answer } => get(state, *window, *answer),
            Call::Put {
                value,
                ttl,
                expect,
                window,
                answer,
            } => {
                let expires = ttl.map(|ttl| (window.from + ttl, window.to.saturating_add(ttl)));
                let entry = Entry {
                    value: *value,
                    version: None,
                    expires,
                };
                put(state, &entry, *expect, *window, *answer)
            }
            Call::Delete {
                expect,
                window,
                answer,
            } => delete(state, *expect, *window, *answer),
        }
    }
}

fn get(state: &Held, window: Window, answer: Option<(u64, u64)>) -> Vec<Held> {
    let fits = |view: Option<&Entry>| match (view, answer) {
        (Some(entry), Some((value, version))) if entry.value == value => state.told(version),
        (None, None) => state.seen(None, None),
        _ => None,
    };
    state.views(window).filter_map(fits).collect()
}

fn put(state: &Held, entry: &Entry, expect: Expect, window: Window, answer: Written) -> Vec<Held> {
    let with = |before: &Held, version: Option<u64>| Held {
        entry: Some(Entry {
            version,
            ..entry.clone()
        }),
        newest: version.or(before.newest),
    };
    let judged = state.judged(expect, window).into_iter();
    match answer {
        Written::Done { version, .. } => judged
            .filter(|(before, holds)| *holds && before.newest < version)
            .map(|(before, _)| with(&before, version))
            .collect(),
        Written::Unmet(current) => unmet(state, expect, window, current),
        Written::Unknown => judged
            .map(|(before, holds)| if holds { with(&before, None) } else { before })
            .collect(),
    }
}

fn delete(state: &Held, expect: Expect, window: Window, answer: Written) -> Vec<Held> {
    match answer {
        Written::Done {
            removed: Some((value, version)),
            ..
        } => {
            let was = state
                .entry
                .as_ref()
                .is_some_and(|entry| entry.value == value);
            let told = state.told(version).filter(|_| was);
            let judged = told
                .map(|told| told.judged(expect, window))
                .unwrap_or_default();
            let live = judged
                .into_iter()
                .filter(|(held, holds)| *holds && held.entry.is_some());
            live.map(|(held, _)| held.removed()).collect()
        }
        Written::Done { removed: None, .. } => {
            let mut views = state.views(window);
            let holds = expect == Expect::Anything && views.any(|view| view.is_none());
            holds.then(|| state.clone()).into_iter().collect()
        }
        Written::Unmet(current) => unmet(state, expect, window, current),
        Written::Unknown => {
            let judged = state.judged(expect, window).into_iter();
            judged
                .map(|(held, holds)| if holds { held.removed() } else { held })
                .collect()
        }
    }
}

/// The states in which the condition fails and the live entry has the version `current`.
fn unmet(state: &Held, expect: Expect, window: Window, current: Option<u64>) -> Vec<Held> {
    let fails = match (expect, current) {
        (Expect::Anything, _) | (Expect::Absent, None) => false,
        (Expect::Absent, Some(_)) => true,
        (Expect::Version(version), current) => current != Some(version),
    };
    let views = state.views(window).filter(|_| fails);
    views.filter_map(|view| state.seen(view, current)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::linear::{NotLinear, Timed, check};

    const AT: Window = Window { from: 10, to: 10 };

    fn put(value: u64, answer: Written) -> Call {
        Call::Put {
            value,
            ttl: None,
            expect: Expect::Anything,
            window: AT,
            answer,
        }
    }

    fn done(version: u64) -> Written {
        Written::Done {
            version: Some(version),
            removed: None,
        }
    }

    fn get(answer: Option<(u64, u64)>) -> Call {
        Call::Get { window: AT, answer }
    }

    fn if_(expect: Expect, value: u64, answer: Written) -> Call {
        Call::Put {
            value,
            ttl: None,
            expect,
            window: AT,
            answer,
        }
    }

    /// Checks calls that do not overlap.
    fn row(calls: impl IntoIterator<Item = Call>) -> Result<(), NotLinear> {
        let timed = |(index, call): (usize, Call)| {
            let is_known = !matches!(
                &call,
                Call::Put {
                    answer: Written::Unknown,
                    ..
                } | Call::Delete {
                    answer: Written::Unknown,
                    ..
                }
            );
            Timed {
                call,
                began: 2 * index as u64,
                ended: 2 * index as u64 + 1,
                is_known,
            }
        };
        let history: Vec<_> = calls.into_iter().enumerate().map(timed).collect();
        check(&Register, Held::default(), &history)
    }

    fn unexplained(call: usize) -> Result<(), NotLinear> {
        Err(NotLinear::Unexplained { call })
    }

    #[test]
    fn a_read_sees_the_last_write_with_its_version() {
        assert_eq!(row([put(1, done(5)), get(Some((1, 5)))]), Ok(()));
        assert_eq!(row([put(1, done(5)), get(Some((1, 6)))]), unexplained(1));
        assert_eq!(row([put(1, done(5)), get(None)]), unexplained(1));
        let stale = [put(1, done(5)), put(2, done(6)), get(Some((1, 5)))];
        assert_eq!(row(stale), unexplained(2));
    }

    #[test]
    fn versions_grow() {
        assert_eq!(row([put(1, done(5)), put(2, done(5))]), unexplained(1));
        assert_eq!(row([put(1, done(5)), put(2, done(4))]), unexplained(1));
    }

    #[test]
    fn an_acknowledged_write_is_not_forgotten_and_an_unknown_one_is_decided_once() {
        let unknown = put(2, Written::Unknown);
        let both = [
            put(1, done(5)),
            unknown.clone(),
            get(Some((2, 7))),
            get(Some((2, 7))),
        ];
        assert_eq!(row(both), Ok(()));
        let neither = [put(1, done(5)), unknown.clone(), get(Some((1, 5)))];
        assert_eq!(row(neither), Ok(()));
        let back = [
            put(1, done(5)),
            unknown,
            get(Some((2, 7))),
            get(Some((1, 5))),
        ];
        assert_eq!(row(back), unexplained(3));
    }

    #[test]
    fn only_one_of_two_puts_if_absent_succeeds() {
        let win = |value, version| if_(Expect::Absent, value, done(version));
        assert_eq!(row([win(1, 5), win(2, 6)]), unexplained(1));
        let lost = if_(Expect::Absent, 2, Written::Unmet(Some(5)));
        assert_eq!(row([win(1, 5), lost.clone(), get(Some((1, 5)))]), Ok(()));
        assert_eq!(row([lost]), unexplained(0));
    }

    #[test]
    fn a_conditional_write_succeeds_exactly_when_the_version_matches() {
        let swap = |answer| if_(Expect::Version(5), 2, answer);
        assert_eq!(row([put(1, done(5)), swap(done(6))]), Ok(()));
        assert_eq!(row([put(1, done(4)), swap(done(6))]), unexplained(1));
        assert_eq!(
            row([put(1, done(5)), swap(Written::Unmet(Some(5)))]),
            unexplained(1)
        );
        assert_eq!(
            row([put(1, done(4)), swap(Written::Unmet(Some(4)))]),
            Ok(())
        );
        assert_eq!(row([swap(Written::Unmet(None))]), Ok(()));
    }

    #[test]
    fn a_delete_says_what_it_removed_and_leaves_nothing() {
        let delete = |removed| Call::Delete {
            expect: Expect::Anything,
            window: AT,
            answer: Written::Done {
                version: None,
                removed,
            },
        };
        assert_eq!(
            row([put(1, done(5)), delete(Some((1, 5))), get(None)]),
            Ok(())
        );
        assert_eq!(row([put(1, done(5)), delete(None)]), unexplained(1));
        let back = [put(1, done(5)), delete(Some((1, 5))), get(Some((1, 5)))];
        assert_eq!(row(back), unexplained(2));
        assert_eq!(row([delete(Some((1, 5)))]), unexplained(0));
    }

    #[test]
    fn an_entry_is_there_until_it_expires_and_not_after() {
        let brief = Call::Put {
            value: 1,
            ttl: Some(5),
            expect: Expect::Anything,
            window: AT,
            answer: done(5),
        };
        let at = |time, answer| Call::Get {
            window: Window {
                from: time,
                to: time,
            },
            answer,
        };
        assert_eq!(
            row([brief.clone(), at(14, Some((1, 5))), at(15, None)]),
            Ok(())
        );
        assert_eq!(row([brief.clone(), at(15, Some((1, 5)))]), unexplained(1));
        assert_eq!(row([brief, at(14, None)]), unexplained(1));
    }
}

//! Keeps recent changes for the catalogue feed, and for the tenant, namespace, stream and cache feeds.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use felix_meta::http::{CatalogueChanges, FeedChange};
use felix_meta::{Catalogue, Change, Changed, Entry, Event, Revision};
use felix_model::{NodeId, TimeMs};

use crate::limits::{
    CHANGES_BYTES_PER_ANSWER, CHANGES_PER_ANSWER, FEED_ROWS, HISTORY_BYTES, HISTORY_ENTRIES,
};

/// One of the four change feeds of the original Felix API.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Feed {
    Tenants,
    Namespaces,
    Streams,
    Caches,
}

/// The most recent changes, bounded in entries and bytes.
#[derive(Debug, Default)]
pub(crate) struct History {
    newest: Revision,
    entries: VecDeque<(Arc<Entry>, usize)>,
    bytes: usize,
    rows: [Rows; 4],
    /// When each broker was last marked down. A snapshot does not record this.
    pub(crate) marked_down: BTreeMap<NodeId, TimeMs>,
}

/// The newest rows of one change feed. Their sequence numbers are consecutive and end before `next`.
#[derive(Debug, Default)]
struct Rows {
    next: u64,
    kept: VecDeque<Change>,
}

impl History {
    /// Starts an empty history for a catalogue that was loaded from a snapshot.
    pub(crate) fn after(catalogue: &Catalogue) -> Self {
        let sequences = catalogue.sequences();
        let counts = [
            sequences.tenants,
            sequences.namespaces,
            sequences.streams,
            sequences.caches,
        ];
        let rows = counts.map(|next| Rows {
            next,
            kept: VecDeque::new(),
        });
        Self {
            newest: catalogue.revision(),
            rows,
            ..Self::default()
        }
    }

    /// Adds a ledger entry, with its change feed rows and its size in bytes.
    pub(crate) fn remember(&mut self, entry: Arc<Entry>, changes: Vec<Change>, bytes: usize) {
        for change in changes {
            let [tenants, namespaces, streams, caches] = &mut self.rows;
            let rows = match change.changed {
                Changed::Tenant(..) => tenants,
                Changed::Namespace(..) => namespaces,
                Changed::Stream(..) => streams,
                Changed::Cache(..) => caches,
            };
            rows.next += 1;
            rows.kept.push_back(change);
            if rows.kept.len() > FEED_ROWS {
                rows.kept.pop_front();
            }
        }
        if let Event::BrokerDown { node_id, .. } = &entry.event {
            self.marked_down.insert(node_id.clone(), entry.at_ms);
        }
        self.newest = entry.revision;
        self.bytes += bytes;
        self.entries.push_back((entry, bytes));
        while self.entries.len() > HISTORY_ENTRIES || self.bytes > HISTORY_BYTES {
            let Some((_, bytes)) = self.entries.pop_front() else {
                break;
            };
            self.bytes -= bytes;
        }
    }

    /// Returns the entries after a revision, as many as fit in one response.
    pub(crate) fn entries_after(&self, since: Revision) -> CatalogueChanges {
        let revision = self.newest;
        let oldest = self.entries.front().map(|(entry, _)| entry.revision);
        let reachable = since == revision || oldest.is_some_and(|oldest| oldest <= since.next());
        if since > revision || !reachable {
            return CatalogueChanges {
                entries: Vec::new(),
                revision,
                resync: true,
            };
        }
        let skip = oldest.map_or(0, |oldest| since.next().0.saturating_sub(oldest.0));
        let mut bytes = 0;
        let entries = self
            .entries
            .iter()
            .skip(usize::try_from(skip).unwrap_or(usize::MAX))
            .take(CHANGES_PER_ANSWER)
            .take_while(|(_, size)| {
                let fits = bytes == 0 || bytes + size <= CHANGES_BYTES_PER_ANSWER;
                bytes += size;
                fits
            })
            .map(|(entry, _)| entry.for_nodes())
            .collect();
        CatalogueChanges {
            entries,
            revision,
            resync: false,
        }
    }

    /// Returns a change feed's rows from sequence number `since` on, and the number after the last row.
    ///
    /// If row `since` is no longer kept, the client sees a gap and knows that it must fetch a snapshot. The gap shows
    /// in the first row's sequence number, which is above `since`. If there are no rows, it shows in the returned
    /// number.
    pub(crate) fn rows_from(&self, feed: Feed, since: u64) -> (Vec<FeedChange>, u64) {
        let [tenants, namespaces, streams, caches] = &self.rows;
        let rows = match feed {
            Feed::Tenants => tenants,
            Feed::Namespaces => namespaces,
            Feed::Streams => streams,
            Feed::Caches => caches,
        };
        let first = rows.next - rows.kept.len() as u64;
        let skip = usize::try_from(since.saturating_sub(first)).unwrap_or(usize::MAX);
        let from = first + skip.min(rows.kept.len()) as u64;
        let page: Vec<FeedChange> = rows
            .kept
            .iter()
            .skip(skip)
            .take(CHANGES_PER_ANSWER)
            .zip(from..)
            .map(|(change, seq)| FeedChange {
                seq,
                op: change.op,
                subject: change.changed.clone().into(),
            })
            .collect();
        let next = from + page.len() as u64;
        (page, next)
    }
}

#[cfg(test)]
mod tests {
    use felix_meta::{Command, Decision, TenantRecord};
    use felix_model::TimeMs;

    use super::*;

    #[test]
    fn a_follower_gets_the_entries_after_its_revision() {
        let history = tenants(5).1;
        let found = history.entries_after(Revision(3));
        let revisions: Vec<u64> = found.entries.iter().map(|entry| entry.revision.0).collect();
        assert_eq!(
            (revisions, found.revision, found.resync),
            (vec![4, 5], Revision(5), false)
        );
        assert!(history.entries_after(Revision(5)).entries.is_empty());
    }

    #[test]
    fn a_follower_too_far_behind_or_ahead_must_resync() {
        let (catalogue, history) = tenants(HISTORY_ENTRIES + 2);
        assert!(history.entries_after(Revision(1)).resync);
        assert!(!history.entries_after(Revision(2)).resync);
        assert!(history.entries_after(catalogue.revision().next()).resync);
        assert!(History::after(&catalogue).entries_after(Revision(0)).resync);
        assert!(
            !History::after(&catalogue)
                .entries_after(catalogue.revision())
                .resync
        );
    }

    #[test]
    fn a_response_is_bounded_and_the_next_one_continues_it() {
        let history = tenants(CHANGES_PER_ANSWER + 5).1;
        let first = history.entries_after(Revision(0));
        assert_eq!(first.entries.len(), CHANGES_PER_ANSWER);
        let last = first.entries.last().unwrap().revision;
        assert_eq!(history.entries_after(last).entries.len(), 5);
    }

    #[test]
    fn rows_of_a_published_feed_are_numbered_without_gaps() {
        let history = tenants(4).1;
        let (rows, next) = history.rows_from(Feed::Tenants, 2);
        assert_eq!(rows.iter().map(|row| row.seq).collect::<Vec<_>>(), [2, 3]);
        assert_eq!(next, 4);
        let first = serde_json::to_value(&rows[0]).unwrap();
        assert_eq!(first["op"], "created");
        assert_eq!(first["key"], "t2");
        assert_eq!(first["tenant"]["tenant_id"], "t2");
        assert_eq!(history.rows_from(Feed::Streams, 0), (vec![], 0));
    }

    #[test]
    fn a_reader_can_tell_when_it_needs_a_snapshot() {
        let (catalogue, history) = tenants(FEED_ROWS + 3);
        let (rows, _) = history.rows_from(Feed::Tenants, 1);
        assert_eq!(rows[0].seq, 3, "the first row is later than asked for");
        let (rows, next) = History::after(&catalogue).rows_from(Feed::Tenants, 1);
        assert!(
            rows.is_empty() && next > 1,
            "nothing is kept and the next number is later"
        );
        let (rows, next) = history.rows_from(Feed::Tenants, 1 << 40);
        assert!(rows.is_empty() && next < 1 << 40, "the reader is ahead");
    }

    fn tenants(count: usize) -> (Catalogue, History) {
        let mut catalogue = Catalogue::default();
        let mut history = History::after(&catalogue);
        for n in 0..count {
            let tenant = TenantRecord {
                tenant_id: format!("t{n}").parse().unwrap(),
                display_name: String::new(),
            };
            let Ok(Decision::Change(event)) = catalogue.decide(&Command::CreateTenant(tenant))
            else {
                panic!("a new tenant was refused");
            };
            let rows = felix_meta::changes(&catalogue, &event);
            catalogue.apply(&event);
            let entry = Entry::new(catalogue.revision(), TimeMs(0), event);
            history.remember(Arc::new(entry), rows, 100);
        }
        (catalogue, history)
    }
}

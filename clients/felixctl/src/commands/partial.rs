//! Asks many shards at once for a listing, and names those that do not answer.

use futures_util::{StreamExt as _, stream};

use crate::exit::{Exit, Failure};
use crate::output::Output;

/// An unavailable shard takes the whole timeout to fail, so many shards must be asked together.
const AT_ONCE: usize = 64;

/// Whether a read may have failed because a shard is down.
pub(super) fn is_outage(failure: &Failure) -> bool {
    matches!(failure.exit, Exit::Unavailable | Exit::OutcomeUnknown)
}

/// The rows of the shards that answered, and the failures of the others.
pub(super) struct Partial<T> {
    pub(super) rows: Vec<T>,
    missing: Vec<(String, Failure)>,
}

impl<T> Partial<T> {
    /// # Errors
    /// If no shard answers, or one fails for another reason than being unavailable.
    pub(super) async fn gather<'a, F: Future<Output = Result<Vec<T>, Failure>>>(
        shards: Vec<(&'a str, u32)>,
        ask: impl Fn(&'a str, u32) -> F,
    ) -> Result<Self, Failure> {
        Self::gather_from("stream", shards, ask).await
    }

    /// `kind` says whether the names in `shards` are those of streams or of caches.
    async fn gather_from<'a, F: Future<Output = Result<Vec<T>, Failure>>>(
        kind: &str,
        shards: Vec<(&'a str, u32)>,
        ask: impl Fn(&'a str, u32) -> F,
    ) -> Result<Self, Failure> {
        let asked: Vec<F> = shards
            .iter()
            .map(|&(name, shard)| ask(name, shard))
            .collect();
        let answers: Vec<_> = stream::iter(asked).buffered(AT_ONCE).collect().await;
        let mut rows = Vec::new();
        let mut missing = Vec::new();
        for (&(name, shard), answer) in shards.iter().zip(answers) {
            match answer {
                Ok(found) => rows.extend(found),
                Err(failure) if is_outage(&failure) => {
                    missing.push((format!("shard {shard} of {kind} {name}"), failure));
                }
                Err(failure) => return Err(failure),
            }
        }
        if missing.len() == shards.len()
            && let Some((_, failure)) = missing.pop()
        {
            return Err(failure);
        }
        Ok(Self { rows, missing })
    }

    /// Like [`Self::gather`], for the first `count` shards of one stream.
    pub(super) async fn of_stream<F: Future<Output = Result<Vec<T>, Failure>>>(
        stream: &str,
        count: u32,
        ask: impl Fn(u32) -> F,
    ) -> Result<Self, Failure> {
        let shards = (0..count).map(|shard| (stream, shard)).collect();
        Self::gather(shards, |_, shard| ask(shard)).await
    }

    /// Like [`Self::of_stream`], for a cache.
    pub(super) async fn of_cache<F: Future<Output = Result<Vec<T>, Failure>>>(
        cache: &str,
        count: u32,
        ask: impl Fn(u32) -> F,
    ) -> Result<Self, Failure> {
        let shards = (0..count).map(|shard| (cache, shard)).collect();
        Self::gather_from("cache", shards, |_, shard| ask(shard)).await
    }

    /// Names each missing shard in a warning, and then fails, because a script would take a part for the whole.
    pub(super) fn check(mut self, output: Output) -> Result<(), Failure> {
        for (shard, failure) in &self.missing {
            output.warn(&format!(
                "{shard} is missing from the list: {}",
                failure.message
            ));
        }
        self.missing
            .pop()
            .map_or(Ok(()), |(_, failure)| Err(failure))
    }
}

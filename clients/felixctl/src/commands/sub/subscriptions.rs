//! Opens every stream that `sub` names or matches, and merges what they deliver.

use std::collections::{BTreeSet, VecDeque};
use std::task::Poll;

use felix_client::raw::{DescribedStream, RawDescribe};
use felix_client::{Client, ReadFailed, Signal};

use super::reading::{Reader, ends, named};
use super::tail;
use crate::cli::Sub;
use crate::commands::App;
use crate::exit::{Exit, Failure};
use crate::parse::{ReadFrom, Start};
use crate::settings::Settings;

/// A signal, and where it came from.
pub(super) struct StreamSignal<'a> {
    pub(super) stream: &'a str,
    pub(super) reader: &'a Reader,
    pub(super) shard: u32,
    pub(super) signal: Signal,
}

/// Readers with the names of their streams. The reader that delivered most recently is at the back.
pub(super) struct Subscriptions(VecDeque<(String, Reader)>);

impl Subscriptions {
    pub(in crate::commands) async fn open(
        app: &App,
        settings: &Settings,
        client: &Client,
        args: &Sub,
    ) -> Result<Self, Failure> {
        let mut streams = BTreeSet::new();
        for pattern in &args.stream {
            let matching = || matching(client, settings.namespace(), pattern);
            streams.extend(named(app, settings, pattern, args.show.wait, matching).await?);
        }
        let mut readers = VecDeque::new();
        for stream in streams {
            let open = |start| Reader::open(app, settings, client, &stream, start, &args.show);
            let reader = match args.show.last.map_or(args.from, ReadFrom::Last) {
                ReadFrom::Start(start) => open(start).await?,
                ReadFrom::Last(count) => {
                    let ends = || ends(client, &stream, args.show.shard);
                    let ends = named(app, settings, &stream, args.show.wait, ends).await?;
                    let starts = tail::starts(client, &stream, &ends, count).await?;
                    if let Some(at) = args.show.shard.and_then(|shard| starts.get(&shard)) {
                        open(Start::Offset(*at)).await?
                    } else {
                        let all = client.subscribe_all(&stream).from_earliest();
                        Reader::open_all(all.resume(starts)).await?
                    }
                }
            };
            readers.push_back((stream, reader));
        }
        Ok(Self(readers))
    }

    pub(in crate::commands) fn streams(&self) -> BTreeSet<&str> {
        self.0.iter().map(|(stream, _)| stream.as_str()).collect()
    }

    /// Waits for the next signal from any stream.
    pub(super) async fn next(&mut self) -> Result<Option<StreamSignal<'_>>, Failure> {
        let mut waiting: Vec<_> = self
            .0
            .iter_mut()
            .map(|(_, reader)| Box::pin(reader.next()))
            .collect();
        let (index, next) = std::future::poll_fn(move |cx| {
            let mut polled = waiting
                .iter_mut()
                .enumerate()
                .map(|(index, it)| it.as_mut().poll(cx).map(|next| (index, next)));
            polled.find(Poll::is_ready).unwrap_or(Poll::Pending)
        })
        .await;
        // Move this reader to the back, so that a busy stream does not starve the others.
        self.0.rotate_left(index + 1);
        Ok(self
            .0
            .back()
            .zip(next?)
            .map(|((stream, reader), (shard, signal))| StreamSignal {
                stream,
                reader,
                shard,
                signal,
            }))
    }
}

/// Expands `prefix*` to the matching streams that the caller may read. A pattern without `*` is returned as it is.
async fn matching(client: &Client, namespace: &str, pattern: &str) -> Result<Vec<String>, Failure> {
    let Some(prefix) = pattern.strip_suffix('*') else {
        return Ok(vec![pattern.to_owned()]);
    };
    let all = RawDescribe {
        streams: None,
        want_shards: false,
    };
    let all = client
        .raw()
        .describe(all)
        .await
        .map_err(ReadFailed::from)?
        .streams;
    let readable = all
        .iter()
        .filter(|it| it.namespace.as_str() == namespace && it.is(DescribedStream::MAY_SUBSCRIBE));
    let names: Vec<_> = readable
        .map(|it| it.stream.to_string())
        .filter(|name| name.starts_with(prefix))
        .collect();
    if names.is_empty() {
        let message = format!("no stream that you may read matches {pattern}");
        return Err(Failure::new(Exit::NotFound, message).with_code("not_found"));
    }
    Ok(names)
}

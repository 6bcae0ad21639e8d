//! `history set | status | verify | skip | resume | forget-key`.

use std::collections::BTreeSet;
use std::time::Duration;

use felix_client::raw::{
    HistoryCheck, HistoryChecked, HistoryClaim, HistoryVerify, RawStream, ShardHistory, Text,
};
use felix_client::{CallFailed, Client};
use felix_controlplane_client::routes;
use felix_meta::HistoryStore;
use felix_meta::http::{HistoryOverview, HistoryStoreSpec};
use serde_json::{Value, json};
use tokio::task::JoinSet;

use super::connect::connect;
use super::doctor::has_left;
use super::reading::existing;
use super::stream::show_bytes;
use super::{App, Collection};
use crate::api::Api;
use crate::cli::HistoryCommand;
use crate::confirm::{self, Asking};
use crate::exit::{Exit, Failure};
use crate::output::{Field, Output, Report, counted};
use crate::parse::show_duration;
use crate::settings::Settings;

/// The most damaged objects that a broker lists for one shard.
const LISTED_MAX: usize = 100;

/// How often a reader or worker asks whether its stream's history can be read.
const PROBLEM_CHECK_INTERVAL: Duration = Duration::from_secs(5);

const UNUSABLE_HINT: &str = "check the mount or the bucket. If the store has moved or has another `owner`, run `felixctl history resume --store URL`. If it is gone for good, add --start-over";

pub(super) async fn run(app: &App, command: HistoryCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let history = History {
        app,
        settings: &settings,
        client: &client,
    };
    let done = match command {
        HistoryCommand::Set {
            url,
            start_over,
            yes,
        } => history.set(&url, start_over.then(|| yes.into())).await,
        HistoryCommand::Status { stream: None } => history.show_brokers().await,
        HistoryCommand::Status {
            stream: Some(stream),
        } => history.show_shards(&stream).await,
        HistoryCommand::Verify { stream } => history.verify(stream).await,
        HistoryCommand::Skip { stream, shard, yes } => {
            history.skip(&stream, shard, yes.into()).await
        }
        HistoryCommand::Resume {
            store: Some(url),
            yes,
            ..
        } => history.adopt(&url, yes.into()).await,
        HistoryCommand::Resume { stream, yes, .. } => {
            let stream = stream.unwrap_or_default();
            history.resume(&stream, yes.into()).await
        }
        HistoryCommand::ForgetKey { key, yes } => history.forget_key(&key, yes.into()).await,
    };
    client.close().await;
    done
}

/// Has a broker claim an empty store, and names it in the catalogue. Does nothing if the store is named already.
pub(crate) async fn name_store(api: &Api, client: &Client, url: &str) -> Result<(), Failure> {
    let url = checked(url)?;
    let named = overview(api).await?.store;
    if named.is_some_and(|named| named.url == url) {
        return Ok(());
    }
    check_new(url)?;
    let owner = ask_for_owner(client, url, false).await.map_err(refusal)?;
    record_store(api, url, owner, false).await
}

fn checked(url: &str) -> Result<&str, Failure> {
    let url = url.trim_end_matches('/');
    HistoryStore::check_url(url).map_err(|error| Failure::usage(error.to_string()))?;
    Ok(url)
}

/// Refuses a likely typing mistake in the name of a new store. An existing store may keep such a name.
fn check_new(url: &str) -> Result<(), Failure> {
    if url.trim() == url {
        return Ok(());
    }
    let why = format!("the store {url:?} begins or ends with a space; remove the space");
    Err(Failure::usage(why))
}

/// Has a broker write a new `owner` into an empty store. With `adopt`, it reads the one that is there instead.
async fn ask_for_owner(client: &Client, url: &str, adopt: bool) -> Result<String, CallFailed> {
    let url = url.into();
    let claimed = client
        .raw()
        .claim_history(HistoryClaim { url, adopt })
        .await?;
    Ok(claimed.owner.to_string())
}

/// Names a store in the catalogue. With `adopt`, it may replace a store that is in use.
async fn record_store(api: &Api, url: &str, owner: String, adopt: bool) -> Result<(), Failure> {
    let url = url.to_owned();
    let spec = HistoryStoreSpec { url, owner, adopt };
    api.call(routes::set_history(&spec)).await.map(drop)
}

/// Shows a refused request under its reason, which says more than its code.
fn refusal(error: CallFailed) -> Failure {
    if let CallFailed::Refused(refused) = &error
        && refused.code == "invalid_request"
        && let Some(reason) = &refused.reason
    {
        return Failure::new(Exit::Refused, &refused.message).with_code(reason);
    }
    error.into()
}

/// Adds the problem with a shard's history, if it has one, to the failure of a read.
pub(super) async fn explain(
    client: &Client,
    settings: &Settings,
    (stream, shard): (&str, u32),
    failure: Failure,
) -> Failure {
    if failure.code.as_deref() == Some("storage")
        && let Ok(raw) = client.raw().stream(settings.namespace(), stream)
        && let Ok(found) = raw.history(shard).await
        && let Some(problem) = problem(&found)
    {
        return failure.with_hint(format!("history: {problem}"));
    }
    failure
}

/// Warns of a failing store and of each damaged object, because readers wait there silently. The checks of a stream end
/// if it has no history or a broker does not answer them, and when the returned `JoinSet` is dropped.
pub(super) fn report_problems<'a>(
    output: Output,
    client: &Client,
    settings: &Settings,
    streams: impl IntoIterator<Item = &'a str>,
) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    for stream in streams {
        let Ok(raw) = client.raw().stream(settings.namespace(), stream) else {
            continue;
        };
        let (client, stream) = (client.clone(), stream.to_owned());
        tasks.spawn(async move {
            // Holds the names of the damaged objects, and `None` for the store itself.
            let mut reported = BTreeSet::new();
            loop {
                tokio::time::sleep(PROBLEM_CHECK_INTERVAL).await;
                let count = client.stream_shards(&stream).await.map_or(0, |it| it.shards);
                let found = shards(&raw, count).await.unwrap_or_default();
                if found.iter().all(|shard| shard.uploaded_end == 0) {
                    return;
                }
                for shard in &found {
                    let object = shard.damaged.iter().next().map(|it| it.to_string());
                    if (object.is_some() || shard.error.is_some())
                        && reported.insert(object)
                        && let Some(problem) = problem(shard)
                    {
                        output.warn(&format!(
                            "history of {stream}: {problem}, so readers of old records wait; see `felixctl doctor`"
                        ));
                    }
                }
            }
        });
    }
    tasks
}

pub(super) async fn overview(api: &Api) -> Result<HistoryOverview, Failure> {
    let unreadable = |error| format!("cannot read the control plane's answer: {error}");
    api.read(routes::history(), unreadable).await
}

/// Asks every live broker about the store. With `prefixes`, also looks for prefixes that belong to no stream.
pub(super) async fn check_brokers(
    client: &Client,
    mut prefixes: bool,
) -> Result<Vec<HistoryChecked>, Failure> {
    let mut checked: Vec<HistoryChecked> = Vec::new();
    for broker in client.raw().at_each_broker().await? {
        let answer = broker.check_history(HistoryCheck { prefixes }).await?;
        // One listing of the store is enough.
        prefixes &= answer.fault.is_some();
        // A call to a broker that cannot be reached goes to another one.
        if checked.iter().any(|it| it.broker == answer.broker) {
            let message = "a broker cannot be reached; `felixctl broker ls` shows which are down";
            return Err(Failure::new(Exit::Unavailable, message));
        }
        checked.push(answer);
    }
    checked.sort_by(|one, other| one.broker.cmp(&other.broker));
    Ok(checked)
}

/// Names the brokers that [`check_brokers`] leaves out because they are down, if there are any.
pub(super) async fn describe_left_out(api: &Api) -> Result<Option<String>, Failure> {
    let brokers = api.all(routes::brokers()).await?;
    let down = brokers.iter().filter(|it| {
        !has_left(it) && it.pointer("/placement/routable") != Some(&Value::Bool(true))
    });
    let names: Vec<_> = down
        .filter_map(|it| it.pointer("/node/node_id")?.as_str())
        .collect();
    let names = names.join(", ");
    Ok((!names.is_empty())
        .then(|| format!("the figures leave out any shard whose leader is down: {names}")))
}

/// Asks the leaders of a stream's first `count` shards where their records are.
pub(super) async fn shards(raw: &RawStream, count: u32) -> Result<Vec<ShardHistory>, Failure> {
    let mut shards = Vec::new();
    for shard in 0..count {
        shards.push(raw.history(shard).await?);
    }
    Ok(shards)
}

/// Describes a shard's worst problem.
pub(super) fn problem(shard: &ShardHistory) -> Option<String> {
    match (shard.damaged.iter().next(), &shard.error) {
        (Some(object), _) => Some(format!("{object} is missing or damaged")),
        (None, Some(error)) => Some(format!("the store fails: {error}")),
        (None, None) => (shard.paused != 0).then(|| "deletion is paused".to_owned()),
    }
}

/// Whether more waits for upload than the broker's disk can safely hold.
pub(super) fn is_behind(broker: &HistoryChecked) -> bool {
    /// A shard may hold back one piece of this size while uploads keep up.
    const PIECE_BYTES: u64 = 16 * 1024 * 1024;
    broker.waiting_bytes > (broker.free_bytes / 4).max(broker.shards * PIECE_BYTES)
}

/// Formats the time until a disk is full, in whole minutes once it is long.
pub(super) fn show_time_left(seconds: u64) -> String {
    let rounded = match seconds {
        0..600 => seconds,
        600..36_000 => seconds / 60 * 60,
        _ => seconds / 3600 * 3600,
    };
    show_duration(Duration::from_secs(rounded))
}

/// Whether a shard's damage may include records from `offset` on. A broker describes each object as
/// `NAME (offsets START up to END)`.
fn may_reach(objects: &[String], offset: u64) -> bool {
    let end = |object: &str| -> Option<u64> {
        let (_, rest) = object.rsplit_once(" up to ")?;
        rest.split([',', ')']).next()?.parse().ok()
    };
    objects.len() >= LISTED_MAX
        || objects
            .iter()
            .any(|it| end(it).is_none_or(|end| end > offset))
}

struct History<'a> {
    app: &'a App,
    settings: &'a Settings,
    client: &'a Client,
}

impl History<'_> {
    async fn api(&self) -> Result<Api, Failure> {
        self.app.controlplane(self.settings).await
    }

    /// With `start_over`, the store may replace one that cannot be used.
    async fn set(&self, url: &str, start_over: Option<Asking>) -> Result<(), Failure> {
        let (url, api) = (checked(url)?, self.api().await?);
        let next = match (self.check_named_store(&api).await?, start_over) {
            (Some(fault), Some(asking)) => {
                check_new(url)?;
                let what = format!(
                    "the current store from the cluster ({fault}). Every record of every stream that is only in that store is lost. Leaders upload again the pieces that are still on disk, except in streams that have commits or were compacted; export those with `felixctl read` first"
                );
                confirm::destroy(&what, url, asking)?;
                let owner = ask_for_owner(self.client, url, false).await;
                record_store(&api, url, owner.map_err(refusal)?, true).await?;
                "readers stop at the lost records until you run `felixctl history verify` and `felixctl history skip`"
            }
            (Some(fault), None) => return Err(Failure::failed(fault).with_hint(UNUSABLE_HINT)),
            (None, start_over) => {
                let named = name_store(&api, self.client, url).await;
                named.map_err(|failure| match start_over {
                    Some(_) => failure
                        .with_hint("--start-over has no effect while the current store works"),
                    None => failure,
                })?;
                "turn it on with `felixctl stream set STREAM --history`"
            }
        };
        // Another command may have claimed the store at the same time.
        if let Some(fault) = self.check_named_store(&api).await? {
            return Err(Failure::failed(fault).with_hint(UNUSABLE_HINT));
        }
        Ok(self
            .app
            .output
            .say(&format!("history is kept in {url}; {next}"))?)
    }

    /// Returns why a broker cannot use the store that the catalogue names, if there is one.
    async fn check_named_store(&self, api: &Api) -> Result<Option<String>, Failure> {
        let Some(HistoryStore { url, owner, .. }) = overview(api).await?.store else {
            return Ok(None);
        };
        match ask_for_owner(self.client, &url, true).await {
            Ok(found) if found == owner => Ok(None),
            Ok(_) => Ok(Some(format!(
                "the `owner` object in {url} is not this cluster's"
            ))),
            Err(CallFailed::Refused(refused)) if refused.code == "invalid_request" => {
                Ok(Some(refused.message))
            }
            Err(error) => Err(error.into()),
        }
    }

    async fn adopt(&self, url: &str, asking: Asking) -> Result<(), Failure> {
        let url = checked(url)?;
        let owner = ask_for_owner(self.client, url, true)
            .await
            .map_err(refusal)?;
        let what = format!("objects in {url} that another cluster may need, if one uses it");
        confirm::destroy(&what, url, asking)?;
        record_store(&self.api().await?, url, owner, true).await?;
        Ok(self.app.output.say(&format!(
            "history is kept in {url}; run `felixctl history verify` now, to check that it has every object"
        ))?)
    }

    async fn forget_key(&self, key: &str, asking: Asking) -> Result<(), Failure> {
        let what = format!(
            "the key {key} from those that every broker must have. Without it, the records that it encrypted are lost, in the store and in backups. A broker with no key file then uploads unencrypted"
        );
        confirm::destroy(&what, key, asking)?;
        let api = self.api().await?;
        api.call(routes::forget_history_key(key)).await?;
        Ok(self.app.output.say(&format!(
            "brokers may now upload without the key {key}, unless one still encrypts with it and so adds it again; `felixctl history verify` finds the records that need it. A broker with no key file uploads unencrypted"
        ))?)
    }

    async fn show_brokers(&self) -> Result<(), Failure> {
        const FIELDS: &[Field] = &[
            Field::plain("broker"),
            Field::plain("shards"),
            Field::shown("local_bytes", show_bytes),
            Field::shown("remote_bytes", show_bytes),
            Field::shown("waiting_bytes", show_bytes),
            Field::shown("disk_full_in_seconds", |it| {
                it.as_u64().map_or_else(|| "-".into(), show_time_left)
            }),
            Field::plain("problem"),
            Field::plain("store").wide(),
            Field::plain("keys").wide(),
            Field::plain("deleted_streams").wide(),
        ];
        let api = self.api().await?;
        let overview = overview(&api).await?;
        let Some(store) = overview.store else {
            return Err(
                Failure::new(Exit::NotFound, "no store is named for history")
                    .with_hint("`felixctl history set URL` names one"),
            );
        };
        let keys = Vec::from_iter(store.keys);
        self.app.output.say(&match keys.as_slice() {
            [] => format!("{}, not encrypted", store.url),
            keys => format!("{}, encrypted with {}", store.url, keys.join(", ")),
        })?;
        let brokers = check_brokers(self.client, false).await?;
        if let Some(left_out) = describe_left_out(&api).await? {
            self.app.output.warn(&left_out);
        }
        let rows = brokers.iter().map(|it| {
            let of_shard = it.troubled.iter().find_map(|shard| {
                let problem = problem(&shard)?;
                Some(format!("{}/{}: {problem}", shard.stream, shard.shard))
            });
            let problem = it.fault.as_ref().map(Text::to_string).or(of_shard);
            // While uploads keep up, they free the disk before it fills.
            let can_fill = problem.is_some() || is_behind(it);
            json!({
                "broker": it.broker.as_str(),
                "shards": it.shards,
                "local_bytes": it.local_bytes,
                "remote_bytes": it.remote_bytes,
                "waiting_bytes": it.waiting_bytes,
                "disk_full_in_seconds": it.seconds_left.filter(|_| can_fill),
                "problem": problem,
                "store": store.url,
                "keys": keys,
                "deleted_streams": overview.deleted_streams,
            })
        });
        let report = Report::list("felixctl.history.status/1", FIELDS, rows);
        Ok(self.app.output.report(&report)?)
    }

    async fn open(&self, stream: &str) -> Result<(RawStream, Vec<ShardHistory>), Failure> {
        let attempt = || async {
            let raw = self.client.raw();
            let raw = raw.stream(self.settings.namespace(), stream)?;
            let width = self.client.stream_shards(stream).await?;
            // A stream that does not exist has no shards. Asking for the first one gets the broker's refusal.
            let shards = shards(&raw, width.shards.max(1)).await?;
            Ok((raw, shards))
        };
        existing(self.app, self.settings, stream, attempt).await
    }

    async fn show_shards(&self, stream: &str) -> Result<(), Failure> {
        const FIELDS: &[Field] = &[
            Field::plain("shard"),
            Field::plain("start"),
            Field::plain("local_start"),
            Field::plain("uploaded_end"),
            Field::plain("end"),
            Field::shown("local_bytes", show_bytes),
            Field::shown("remote_bytes", show_bytes),
            Field::shown("waiting_bytes", show_bytes),
            Field::plain("problem"),
            Field::plain("damaged").wide(),
            Field::plain("deletion_paused").wide(),
        ];
        let (_, shards) = self.open(stream).await?;
        let rows = shards.iter().map(|it| {
            json!({
                "shard": it.shard,
                "start": it.start,
                "local_start": it.local_start,
                "uploaded_end": it.uploaded_end,
                "end": it.end,
                "local_bytes": it.local_bytes,
                "remote_bytes": it.remote_bytes,
                "waiting_bytes": it.waiting_bytes,
                "problem": problem(it),
                "damaged": Vec::from_iter(it.damaged.iter().map(|object| object.to_string())),
                "deletion_paused": it.paused != 0,
            })
        });
        let report = Report::list("felixctl.history.status.stream/1", FIELDS, rows);
        Ok(self.app.output.report(&report)?)
    }

    async fn streams_with_history(&self) -> Result<Vec<String>, Failure> {
        let all = Collection::open(self.app, self.settings, "stream").await?;
        let mut streams = all.list().await?;
        streams.retain(|it| it.get("may_have_history") == Some(&Value::Bool(true)));
        let names = streams.iter().filter_map(|it| it.get("stream")?.as_str());
        Ok(names.map(str::to_owned).collect())
    }

    async fn verify(&self, stream: Option<String>) -> Result<(), Failure> {
        const FIELDS: &[Field] = &[
            Field::plain("stream"),
            Field::plain("shard"),
            Field::plain("pieces"),
            Field::plain("faults"),
        ];
        let streams = match stream {
            Some(stream) => vec![stream],
            None => self.streams_with_history().await?,
        };
        let (mut rows, mut faulty) = (Vec::new(), 0);
        let mut unchecked = Vec::new();
        for stream in streams {
            let raw = self.client.raw();
            let raw = raw.stream(self.settings.namespace(), &stream)?;
            for shard in 0..self.shard_count(&stream).await? {
                let (pieces, faults) = match self.verify_shard(&raw, shard).await {
                    Ok(checked) => checked,
                    Err(failure) if failure.code.as_deref() == Some("forbidden") => {
                        return Err(failure);
                    }
                    Err(failure) => {
                        let text = format!("cannot check shard {shard} of {stream}: {failure}");
                        self.app.output.warn(&text);
                        unchecked.push(failure);
                        continue;
                    }
                };
                faulty += faults.len() as u64;
                rows.push(
                    json!({"stream": stream, "shard": shard, "pieces": pieces, "faults": faults}),
                );
            }
        }
        let report = Report::list("felixctl.history.verify/1", FIELDS, rows);
        self.app.output.report(&report)?;
        if faulty == 0 {
            let count = counted(unchecked.len() as u64, "shard");
            let Some(mut failure) = unchecked.into_iter().next() else {
                return Ok(());
            };
            failure.message = format!("{count} could not be checked: {failure}");
            return Err(failure);
        }
        let message = format!("found {}", counted(faulty, "missing or damaged object"));
        Err(Failure::failed(message)
            .with_code("history_damaged")
            .with_hint("a piece whose records are on disk is uploaded again within a minute, unless its shard has commits or was compacted. Put other objects back from a backup (or their key, if it is forgotten), or see `felixctl history skip --help`"))
    }

    /// Counts a stream's shards, even if their leaders are down.
    async fn shard_count(&self, stream: &str) -> Result<u32, Failure> {
        let width = self.client.stream_shards(stream).await;
        match width.map_or(0, |it| it.shards) {
            // `open` explains why the stream was not found.
            0 => Ok(self.open(stream).await?.1.len() as u32),
            count => Ok(count),
        }
    }

    async fn verify_shard(
        &self,
        raw: &RawStream,
        shard: u32,
    ) -> Result<(u64, Vec<String>), Failure> {
        let of = raw.history(shard).await?;
        let (mut next, mut pieces, mut faults) = (Some(0), 0, Vec::new());
        while let Some(from) = next {
            let (stream, end) = (&of.stream, of.uploaded_end);
            if from > 0 {
                let progress = format!("{stream}/{shard}: checked to offset {from} of {end}");
                self.app.output.note(&progress);
            }
            let page = raw.verify_history(HistoryVerify { shard, from }).await?;
            pieces += page.pieces;
            faults.extend(page.faults.iter().map(|fault| fault.to_string()));
            next = page.next;
        }
        Ok((pieces, faults))
    }

    async fn skip(&self, stream: &str, shard: u32, asking: Asking) -> Result<(), Failure> {
        const FIELDS: &[Field] = &[Field::plain("skipped_from"), Field::plain("continues_at")];
        let raw = self.client.raw();
        let raw = raw.stream(self.settings.namespace(), stream)?;
        let status = raw.history(shard).await.map_err(refusal)?;
        let damaged = status.damaged;
        if damaged.is_empty() {
            let message = format!("shard {shard} of {stream} reports no damaged object");
            return Err(Failure::new(Exit::NotFound, message)
                .with_hint(format!("`felixctl history verify {stream}` looks for one")));
        }
        let objects = Vec::from_iter(damaged.iter().map(|object| object.to_string()));
        let mut what = format!("the records that need {}", objects.join(", "));
        if objects.len() >= LISTED_MAX {
            what += ", and the other objects that `felixctl history verify` lists";
        }
        if what.contains(".manifest (") {
            what += ". Without the manifest, that is all of the shard's history that has left the disk, even if its pieces are intact";
        }
        if status.local_start < status.uploaded_end && may_reach(&objects, status.local_start) {
            what += &format!(
                ". Those from offset {} on are still on disk. The leader keeps those that it can upload again; export the rest first with `felixctl read`",
                status.local_start
            );
        }
        confirm::destroy(&what, stream, asking)?;
        let skipped = raw.skip_history(shard).await?.skipped;
        if skipped.is_empty() {
            let text = "nothing was skipped, because the objects can be read again, or their records are uploaded again from the disk";
            self.app.output.note(text);
        }
        if raw.history(shard).await.is_ok_and(|it| it.paused != 0) {
            self.app.output.note(&format!(
                "deletion from the store is paused; copy what you need, and run `felixctl history resume {stream}`"
            ));
        }
        let rows =
            (skipped.iter()).map(|it| json!({"skipped_from": it.start, "continues_at": it.end}));
        let report = Report::list("felixctl.history.skip/1", FIELDS, rows);
        Ok(self.app.output.report(&report)?)
    }

    async fn resume(&self, stream: &str, asking: Asking) -> Result<(), Failure> {
        let (raw, mut shards) = self.open(stream).await?;
        shards.retain(|it| it.paused != 0);
        if !shards.is_empty() {
            let what =
                format!("objects of stream {stream} that may be the only copy of lost records");
            confirm::destroy(&what, stream, asking)?;
        }
        for shard in &shards {
            raw.resume_history(shard.shard).await?;
        }
        let count = counted(shards.len() as u64, "shard");
        let text = format!("resumed deletion on {count} of {stream}");
        Ok(self.app.output.say(&text)?)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn skip_mentions_the_disk_only_if_it_may_have_lost_records() {
        for (object, is_on_disk) in [
            ("a.piece (offsets 0 up to 10)", false),
            ("a.piece (offsets 0 up to 10, forgotten key k)", false),
            ("a.piece (offsets 0 up to 11)", true),
            ("a.piece", true),
        ] {
            assert_eq!(may_reach(&[object.to_owned()], 10), is_on_disk, "{object}");
        }
    }
}

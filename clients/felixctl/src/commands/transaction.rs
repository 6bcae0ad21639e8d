//! `transaction ls | abort`.

use std::time::Duration;

use felix_auth::{Action, Audience};
use felix_client::Client;
use felix_client::raw::transactions::{
    ShardAbort, TransactionAbort, TransactionError, TransactionListing,
};
use felix_client::raw::{OpenTransaction, RawStream};
use felix_model::StreamId;
use felix_model::routing::TRANSACTION_SHARDS;

use super::App;
use super::connect::connect;
use super::partial::Partial;
use super::sub::reading::existing;
use super::token::Claims;
use crate::cli::TransactionCommand;
use crate::confirm::{self, Confirmation};
use crate::exit::{Exit, Failure};
use crate::output::row;
use crate::parse::{show_duration, show_time};
use crate::settings::Settings;

struct MissingPermission {
    permission: String,
    /// Whether the token allows some transactional ids.
    has_some: bool,
}

pub(super) async fn run(app: &App, command: &TransactionCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let done = match command {
        TransactionCommand::Ls {
            stream: None,
            all,
            limit,
        } => list(app, &settings, &client, *all, *limit).await,
        TransactionCommand::Ls {
            stream: Some(stream),
            limit,
            ..
        } => list_open(app, &settings, &client, stream, *limit).await,
        TransactionCommand::Abort {
            hanging: Some(stream),
            yes,
            ..
        } => abort_hanging(app, &settings, &client, stream, (*yes).into()).await,
        TransactionCommand::Abort { id, yes, .. } => {
            abort(
                app,
                &client,
                id.as_deref().unwrap_or_default(),
                (*yes).into(),
            )
            .await
        }
    };
    client.close().await;
    done
}

async fn list(
    app: &App,
    settings: &Settings,
    client: &Client,
    all: bool,
    limit: usize,
) -> Result<(), Failure> {
    let ask = |shard| async move { Ok(client.raw().transactions_of(shard, !all, limit).await?) };
    let coordinators = StreamId::transactions().stream;
    let mut found = Partial::of_stream(coordinators.as_str(), TRANSACTION_SHARDS, ask).await?;
    found.rows.sort_by(|one, other| one.id.cmp(&other.id));
    if let Some(MissingPermission {
        permission: missing,
        has_some,
    }) = missing_permission(app, settings).await
    {
        if found.rows.is_empty() && !has_some {
            let message = "the token is not allowed to list any transactional id";
            return Err(Failure::new(Exit::Refused, message)
                .with_code("forbidden")
                .with_hint(format!("listing all of them needs {missing}")));
        }
        app.output.warn(&format!(
            "only the ids that this token may use are listed; listing all of them needs {missing}"
        ));
    }
    let rows = found.rows.iter().take(limit).map(id_row);
    app.output.list("felixctl.transaction.ls/1", rows)?;
    if found.rows.len() > limit {
        app.output.warn_of_more(limit as u64);
    }
    found.check(app.output)
}

/// Checks whether the token may use every transactional id. If not, returns the missing permission and whether the
/// token may use at least some ids. Coordinators silently omit the ids that a token may not use.
async fn missing_permission(app: &App, settings: &Settings) -> Option<MissingPermission> {
    let token = app.tokens(settings, Audience::Broker).ok()?.token().await;
    let claims = Claims::decode(token.ok()?.reveal()).ok()?;
    let action = Action::TransactionUse.name();
    let all = format!("transaction:{}/*", claims.tenant());
    let objects: Vec<&str> = claims
        .permissions()
        .filter_map(|it| it.strip_prefix(action)?.strip_prefix(':'))
        .collect();
    let missing = MissingPermission {
        permission: format!("{action} on {all}"),
        has_some: !objects.is_empty(),
    };
    (!objects.contains(&all.as_str())).then_some(missing)
}

row! {
    struct IdRow<'a> {
        id: &'a str,
        state: &'a str,
        started: Option<String>,
        timeout: String,
        shards: Vec<String>,
        producer: String,
        epoch: i16,
    }
}

fn id_row(listing: &TransactionListing) -> IdRow<'_> {
    let shards = listing
        .participants
        .iter()
        .map(|participant| match participant.kind.as_str() {
            "offsets" => "offsets".to_owned(),
            kind => format!(
                "{kind}:{}/{}/{}",
                participant.namespace, participant.name, participant.shard
            ),
        });
    IdRow {
        id: listing.id.as_str(),
        state: listing.state.as_str(),
        started: (listing.started_ms >= 0).then(|| show_time(listing.started_ms)),
        timeout: show_duration(Duration::from_millis(listing.timeout_ms.into())),
        shards: shards.collect(),
        // Print the id as a string, because JSON parsers round integers this large.
        producer: listing.producer.to_string(),
        epoch: listing.epoch,
    }
}

/// The transactions that are open on a stream, without their ids.
async fn open(
    app: &App,
    settings: &Settings,
    client: &Client,
    stream: &str,
) -> Result<(RawStream, Partial<OpenTransaction>), Failure> {
    let attempt = || async {
        let raw = client.raw().stream(settings.namespace(), stream)?;
        let width = client.stream_shards(stream).await?;
        let asked = &raw;
        let ask = |shard| async move { Ok(asked.open_on_shard(shard).await?) };
        let open = Partial::of_stream(stream, width.shards, ask).await?;
        Ok((raw, open))
    };
    existing(app, settings, stream, attempt).await
}

async fn list_open(
    app: &App,
    settings: &Settings,
    client: &Client,
    stream: &str,
    limit: usize,
) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            shard: u32,
            offset: u64,
            held: u64,
            started: String,
            id: Option<&'a str>,
            producer: String,
            hanging: bool,
        }
    }
    let (_, mut found) = open(app, settings, client, stream).await?;
    client.raw().identify_transactions(&mut found.rows).await;
    if found.rows.iter().any(|it| it.id.is_none())
        && let Some(missing) = missing_permission(app, settings).await
    {
        app.output
            .warn(&format!("showing every id needs {}", missing.permission));
    }
    let rows = found.rows.iter().take(limit).map(|transaction| Row {
        shard: transaction.shard,
        offset: transaction.offset,
        held: transaction.held,
        started: show_time(transaction.started_ms),
        id: transaction.id.as_deref(),
        producer: transaction.producer.to_string(),
        hanging: transaction.is_hanging,
    });
    app.output.list("felixctl.transaction.ls.stream/1", rows)?;
    if found.rows.len() > limit {
        app.output.warn_of_more(limit as u64);
    }
    found.check(app.output)
}

async fn abort(app: &App, client: &Client, id: &str, asking: Confirmation) -> Result<(), Failure> {
    confirm::destroy(
        &format!("the writes of the open transaction of {id}"),
        id,
        asking,
    )?;
    let answer = client
        .raw()
        .transaction(TransactionAbort { id: id.into() })
        .await?;
    if answer.error == 0 {
        return aborted(app, 1, &format!("aborted the transaction of {id}"));
    }
    let error = TransactionError::from_number(answer.error);
    let failure = match error {
        Some(TransactionError::UnknownProducer) => {
            Failure::new(Exit::NotFound, format!("there is no transactional id {id}"))
                .with_hint("`felixctl transaction ls` lists the open ones.")
        }
        Some(TransactionError::InvalidState) => {
            let hint = "Only an Ongoing transaction can be aborted. A Prepare state is already decided and \
                        waits for its shards; `felixctl doctor` finds any that are down.";
            Failure::new(Exit::Conflict, answer.message.to_string()).with_hint(hint)
        }
        _ => Failure::new(Exit::Unavailable, answer.message.to_string()),
    };
    Err(failure.with_code(error.map_or("unknown", TransactionError::word)))
}

async fn abort_hanging(
    app: &App,
    settings: &Settings,
    client: &Client,
    stream: &str,
    asking: Confirmation,
) -> Result<(), Failure> {
    let (raw, mut found) = open(app, settings, client, stream).await?;
    let mut hanging = std::mem::take(&mut found.rows);
    found.check(app.output)?;
    hanging.retain(|transaction| transaction.is_hanging);
    let count = hanging.len();
    if count == 0 {
        let message = format!("no hanging transaction was found on stream {stream}");
        let hint = format!(
            "`felixctl transaction ls --stream {stream}` lists the open ones; abort those by id."
        );
        return Err(Failure::new(Exit::NotFound, message)
            .with_code("none_hanging")
            .with_hint(hint));
    }
    let what = format!(
        "the records of {count} hanging transactions in stream {stream}, which may have committed elsewhere"
    );
    confirm::destroy(&what, stream, asking)?;
    for OpenTransaction {
        shard, producer, ..
    } in hanging
    {
        raw.abort_hanging(ShardAbort { shard, producer }).await?;
    }
    aborted(
        app,
        count,
        &format!("aborted {count} hanging transactions in stream {stream}"),
    )
}

fn aborted(app: &App, count: usize, text: &str) -> Result<(), Failure> {
    row! { struct Row { aborted: usize } }
    if !app.output.is_json() {
        return Ok(app.output.say(text)?);
    }
    Ok(app
        .output
        .one("felixctl.transaction.abort/1", &Row { aborted: count })?)
}

//! `group dead-letters`: lists, searches, redrives and discards dead letters.

use felix_client::{DeadLetter, Group, LetterSearch};
use serde_json::Value;

use super::Open;
use crate::cli::{DeadLettersCommand, GroupOf};
use crate::commands::App;
use crate::commands::partial::Partial;
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{json_text, row};
use crate::parse::show_time;

pub(super) async fn run(app: &App, command: DeadLettersCommand) -> Result<(), Failure> {
    match command {
        DeadLettersCommand::Ls {
            group,
            limit,
            search: text,
            key,
            reason,
            value,
        } => {
            let mut search = LetterSearch::default();
            search.text = text.unwrap_or_default();
            search.key = key.unwrap_or_default();
            search.reason = reason.unwrap_or_default();
            search.value = value.unwrap_or_default();
            list(app, &group, &search, limit).await
        }
        DeadLettersCommand::Redrive { group, offsets } => {
            apply(app, &group, &offsets, Action::Redrive).await
        }
        DeadLettersCommand::Discard {
            group,
            offsets,
            yes,
        } => {
            let what = format!("dead letters of group {}", group.group);
            confirm::destroy(&what, &group.group, yes.into())?;
            apply(app, &group, &offsets, Action::Discard).await
        }
    }
}

async fn list(
    app: &App,
    args: &GroupOf,
    search: &LetterSearch,
    limit: usize,
) -> Result<(), Failure> {
    row! {
        struct Row {
            shard: u32,
            offset: u64,
            attempts: u32,
            reason: String,
            set_aside_at: Option<String>,
            set_aside_at_ms: Option<i64>,
            key: Value,
            key_encoding: Value,
            value: Value,
            value_encoding: Value,
        }
    }
    let open = Open::new(app).await?;
    let group = &open.group(&args.stream, &args.group)?;
    open.warn_if_unknown(app, args).await?;
    let shards = open.shards_of(app, &args.stream, args.shard).await?;
    let mut found = Partial::gather(shards, |_, shard| async move {
        let letters = find(group, search, shard, limit.saturating_add(1)).await?;
        Ok(vec![(shard, letters)])
    })
    .await?;
    let mut rows = Vec::new();
    let mut more = false;
    for (shard, letters) in std::mem::take(&mut found.rows) {
        more |= letters.len() > limit;
        for letter in letters.into_iter().take(limit) {
            let (key, key_encoding) = json_text(letter.key.as_deref());
            let (value, value_encoding) = json_text(letter.value.as_deref());
            // Zero means that the time is unknown.
            let at = Some(letter.set_aside_at_ms).filter(|&ms| ms != 0);
            rows.push(Row {
                shard,
                offset: letter.offset,
                attempts: letter.attempts,
                reason: letter.reason,
                set_aside_at: at.map(show_time),
                set_aside_at_ms: at,
                key,
                key_encoding,
                value,
                value_encoding,
            });
        }
    }
    open.client.close().await;
    let shown = rows.len();
    app.output.list("felixctl.group.dead_letters/1", rows)?;
    if more {
        app.output.warn_of_more(shown as u64);
    }
    found.check(app.output)
}

/// Finds up to `most` matches on one shard.
async fn find(
    group: &Group,
    search: &LetterSearch,
    shard: u32,
    most: usize,
) -> Result<Vec<DeadLetter>, Failure> {
    let mut search = search.clone();
    search.shard = Some(shard);
    let mut letters = Vec::new();
    loop {
        search.limit = most - letters.len();
        let mut page = group.search_dead_letters(&search).await?;
        if let Some(skipped) = page.skipped.pop() {
            return Err(skipped.error.into());
        }
        letters.extend(page.letters.into_iter().map(|found| found.letter));
        search.after = page.next;
        if search.after.is_none() || letters.len() == most {
            return Ok(letters);
        }
    }
}

/// The action to apply to dead letters.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Redrive,
    Discard,
}

async fn apply(app: &App, args: &GroupOf, offsets: &[u64], how: Action) -> Result<(), Failure> {
    row! { struct Row { shard: u32, count: u64, missing: Vec<u64> } }
    if !offsets.is_empty() && args.shard.is_none() {
        return Err(Failure::usage(
            "--offset needs --shard, because each shard has its own offsets",
        ));
    }
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    open.warn_if_unknown(app, args).await?;
    let chosen = (!offsets.is_empty()).then_some(offsets);
    let mut rows = Vec::new();
    let mut missing = Vec::new();
    for shard in open.shards(app, &args.stream, args.shard).await? {
        let moved = match how {
            Action::Redrive => group.redrive(shard, chosen).await,
            Action::Discard => group.discard(shard, chosen).await,
        }?;
        missing.extend_from_slice(&moved.missing);
        rows.push(Row {
            shard,
            count: moved.count,
            missing: moved.missing,
        });
    }
    open.client.close().await;
    app.output.list("felixctl.group.letters/1", rows)?;
    match missing.first() {
        None => Ok(()),
        Some(offset) => Err(Failure::new(
            Exit::NotFound,
            format!("{offset} is not a dead letter of {}", args.group),
        )
        .with_code("not_a_dead_letter")),
    }
}

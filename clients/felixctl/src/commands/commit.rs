//! `commit` and `state get | ls`.

use felix_client::{Client, Error, StateEntry};
use serde_json::Value;

use super::App;
use super::cache::keys::{print_value, value_of};
use super::connect::{connect, failure};
use super::sub::reading::existing;
use crate::cli::{Commit, StateCommand, ValueSource};
use crate::exit::{Exit, Failure};
use crate::output::{json_text, row};

row! {
    struct EntryRow<'a> {
        key: &'a str,
        value: Value,
        value_encoding: Value,
        version: Option<u64>,
    }
}

/// The parsed `--put` and `--if` arguments of a commit.
struct Typed {
    puts: Vec<(String, String)>,
    conditions: Vec<(String, Option<u64>)>,
}

pub(super) async fn run(app: &App, args: &Commit) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            stream: &'a str,
            entity: &'a str,
            offset: u64,
            repeated: bool,
        }
    }
    let typed = Typed {
        puts: args
            .puts
            .iter()
            .map(|text| pair(text, "--put"))
            .collect::<Result<_, _>>()?,
        conditions: args
            .conditions
            .iter()
            .map(|text| condition(text))
            .collect::<Result<_, _>>()?,
    };
    let source = ValueSource {
        value: args.event.clone(),
        file: None,
    };
    let event = value_of(&source)?;
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let attempt = || async {
        let committed = send_commit(&client, args, &typed, event.clone()).await;
        committed.map_err(Failure::from)
    };
    let committed = existing(app, &settings, &args.stream, attempt).await;
    client.close().await;
    let committed = committed?;
    if app.output.is_json() {
        let report = Row {
            stream: &args.stream,
            entity: &args.entity,
            offset: committed.offset,
            repeated: committed.repeated,
        };
        return Ok(app.output.one("felixctl.commit/1", &report)?);
    }
    let before = if committed.repeated {
        " (by an earlier attempt)"
    } else {
        ""
    };
    let offset = committed.offset;
    let said = format!("committed to {} at offset {offset}{before}", args.stream);
    Ok(app.output.say(&said)?)
}

fn send_commit(
    client: &Client,
    args: &Commit,
    typed: &Typed,
    event: bytes::Bytes,
) -> impl Future<Output = Result<felix_client::Committed, felix_client::CommitFailed>> {
    let mut commit = client.commit(&args.stream, args.entity.clone(), event);
    for (key, value) in &typed.puts {
        commit = commit.put(key, value.clone());
    }
    for key in &args.deletes {
        commit = commit.delete(key);
    }
    for (key, version) in &typed.conditions {
        commit = commit.if_version(key, *version);
    }
    if let Some(offset) = args.expected_offset {
        commit = commit.at_offset(offset);
    }
    if let Some(once) = &args.once {
        commit = commit.once(once.clone());
    }
    commit.into_future()
}

fn pair(text: &str, flag: &str) -> Result<(String, String), Failure> {
    match text.split_once('=') {
        Some((key, value)) if !key.is_empty() => Ok((key.to_owned(), value.to_owned())),
        _ => Err(Failure::usage(format!(
            "{flag} {text:?} must be written as key=value"
        ))),
    }
}

fn condition(text: &str) -> Result<(String, Option<u64>), Failure> {
    let (key, version) = pair(text, "--if")?;
    if version.is_empty() {
        return Ok((key, None));
    }
    let version = version.parse();
    let version = version.map_err(|_| Failure::usage(format!("--if {text:?} has no version")))?;
    Ok((key, Some(version)))
}

pub(super) async fn state(app: &App, command: &StateCommand) -> Result<(), Failure> {
    let settings = app.settings()?;
    let client = connect(app, &settings).await?;
    let stream = match command {
        StateCommand::Get { stream, .. } | StateCommand::Ls { stream, .. } => stream,
    };
    let attempt = || async {
        read(&client, command)
            .await
            .map_err(|error| failure(&error))
    };
    let entries = existing(app, &settings, stream, attempt).await;
    client.close().await;
    let entries = entries?;
    match command {
        StateCommand::Get { key, .. } => {
            let entry = entries.first().ok_or_else(|| {
                Failure::new(Exit::NotFound, format!("key {key:?} does not exist"))
                    .with_code("no_entry")
            })?;
            if app.output.is_json() {
                return Ok(app
                    .output
                    .one("felixctl.state.entry/1", &entry_row(entry))?);
            }
            print_value(app, &entry.value)
        }
        StateCommand::Ls { .. } => {
            let rows = entries.iter().map(entry_row);
            Ok(app.output.list("felixctl.state.ls/1", rows)?)
        }
    }
}

fn entry_row(entry: &StateEntry) -> EntryRow<'_> {
    let (value, value_encoding) = json_text(Some(&entry.value));
    EntryRow {
        key: &entry.key,
        value,
        value_encoding,
        version: entry.version,
    }
}

async fn read(client: &Client, command: &StateCommand) -> Result<Vec<StateEntry>, Error> {
    Ok(match command {
        StateCommand::Get {
            stream,
            entity,
            key,
        } => {
            let state = client.state(stream, entity.clone())?;
            state.get(key).await?.into_iter().collect()
        }
        StateCommand::Ls {
            stream,
            entity,
            prefix,
        } => client.state(stream, entity.clone())?.list(prefix).await?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_condition_requires_a_version_or_an_absent_key() {
        assert_eq!(condition("a=7"), Ok(("a".to_owned(), Some(7))));
        assert_eq!(condition("a="), Ok(("a".to_owned(), None)));
        for wrong in ["a", "=7", "a=x"] {
            assert_eq!(condition(wrong).expect_err(wrong).exit, Exit::Usage);
        }
    }
}

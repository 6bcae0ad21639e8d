//! `group settings` and `group members`: shows a group's workers, and changes how they get jobs.

use felix_client::{Group, GroupMember};

use super::Open;
use crate::cli::GroupSettingsArgs;
use crate::commands::App;
use crate::commands::partial::{Partial, is_outage};
use crate::exit::Failure;
use crate::output::row;
use crate::parse::show_duration;

pub(super) async fn settings(app: &App, args: &GroupSettingsArgs) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            group: &'a str,
            shared: bool,
            max_running: Option<u32>,
            rate: Option<String>,
        }
    }
    let open = Open::new(app).await?;
    let group = open.group(&args.stream, &args.group)?;
    // This suggests similar names for a stream that does not exist.
    open.shards(app, &args.stream, None).await?;
    let mut settings = group.settings().await?;
    if args.no_limits || args.shared.is_some() || args.max_running.is_some() || args.rate.is_some()
    {
        if args.no_limits {
            settings.max_running = None;
            settings.rate = None;
        }
        settings.shared = args.shared.unwrap_or(settings.shared);
        settings.max_running = args.max_running.or(settings.max_running);
        settings.rate = args.rate.or(settings.rate);
        settings
            .check(1)
            .map_err(|bad| Failure::usage(bad.to_string()).with_code("bad_group_settings"))?;
        group.set_settings(settings).await?;
    } else if let Some(unknown) = open.unknown_group(app, &args.stream, &args.group).await? {
        return Err(unknown);
    }
    open.client.close().await;
    let row = Row {
        group: &args.group,
        shared: settings.shared,
        max_running: settings.max_running,
        rate: settings
            .rate
            .map(|rate| format!("{}/{}", rate.jobs, show_duration(rate.per))),
    };
    Ok(app.output.one("felixctl.group.settings/1", &row)?)
}

pub(super) async fn members(app: &App, stream: &str, group: &str) -> Result<(), Failure> {
    row! { struct Row<'a> { member: &'a str, shards: &'a [u32], silent_ms: u64 } }
    let open = Open::new(app).await?;
    let unknown = open.unknown_group(app, stream, group).await?;
    let members = Box::pin(find_members(stream, &open.group(stream, group)?)).await?;
    open.client.close().await;
    if let Some(unknown) = unknown.filter(|_| members.is_empty()) {
        return Err(unknown);
    }
    let rows = members.iter().map(|member| Row {
        member: &member.name,
        shards: &member.shards,
        silent_ms: member.last_seen.as_millis() as u64,
    });
    Ok(app.output.list("felixctl.group.members/1", rows)?)
}

/// Any one shard gives the whole list, so nothing is missing while another is down.
async fn find_members(stream: &str, group: &Group) -> Result<Vec<GroupMember>, Failure> {
    match group.members().await.map_err(Failure::from) {
        Err(failure) if is_outage(&failure) => {
            let ask = |shard| async move { Ok(vec![group.members_via(shard).await?]) };
            let found = Partial::of_stream(stream, group.shards().await?, ask).await?;
            found.rows.into_iter().next().ok_or(failure)
        }
        members => members,
    }
}

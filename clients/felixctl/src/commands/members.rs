//! `controlplane members ls | add | rm`: manages the members of the control plane's Raft group.

use std::time::Duration;

use felix_controlplane_client::routes;
use felix_meta::http::{MemberItem, MemberSpec};
use tokio::time::{Instant, sleep};

use super::App;
use crate::api::Api;
use crate::cli::{ControlPlaneCommand, MembersCommand};
use crate::confirm;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[
    Field::plain("member"),
    Field::plain("role"),
    Field::plain("leads"),
    Field::plain("address"),
    Field::plain("storage"),
    Field::plain("holds"),
];

/// How long to wait for a new member to become a voter. Copying a large ledger can take longer.
const VOTES_WITHIN: Duration = Duration::from_secs(60);

pub(super) async fn run(app: &App, command: ControlPlaneCommand) -> Result<(), Failure> {
    let ControlPlaneCommand::Members(command) = command;
    let settings = app.settings()?;
    let api = app.controlplane(&settings).await?;
    match command {
        MembersCommand::Ls => {
            let all = api.fetch(routes::cluster::members()).await?.items;
            super::doctor::warn_if_stale(app, &api).await;
            let report = Report::list("felixctl.controlplane.members.ls/1", FIELDS, all);
            Ok(app.output.report(&report)?)
        }
        MembersCommand::Add {
            member,
            address,
            no_wait,
        } => {
            let body = MemberSpec { member, address };
            api.call(routes::cluster::add_member(&body)).await?;
            if no_wait {
                return Ok(app.output.say(&format!("member {member} is joining"))?);
            }
            until_it_votes(&api, member).await?;
            Ok(app.output.say(&format!("member {member} votes"))?)
        }
        MembersCommand::Rm { member, yes } => {
            let what = format!("member {member} of the control plane's ledger");
            confirm::destroy(&what, &member.to_string(), yes.into())?;
            api.call(routes::remove_member(&member)).await?;
            Ok(app.output.say(&format!("member {member} is removed"))?)
        }
    }
}

async fn until_it_votes(api: &Api, member: u64) -> Result<(), Failure> {
    let until = Instant::now() + VOTES_WITHIN;
    loop {
        let all = api.fetch(routes::cluster::members()).await?.items;
        let found = all.iter().find(|it| it.member == member);
        if found.is_some_and(MemberItem::votes) {
            return Ok(());
        }
        if Instant::now() >= until {
            let role = found.map_or("not known", |it| it.role.as_str());
            return Err(Failure::new(
                Exit::Failed,
                format!(
                    "member {member} is {role} after {} s",
                    VOTES_WITHIN.as_secs()
                ),
            )
            .with_hint(
                "it continues to catch up in the background; see felixctl controlplane members ls",
            ));
        }
        sleep(Duration::from_millis(500)).await;
    }
}

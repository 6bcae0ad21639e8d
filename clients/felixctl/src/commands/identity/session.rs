//! `session ls | end` and `revoke`.

use felix_meta::http::RevocationSpec;
use felix_model::RevokedKind;

use super::grant_check::check_principal;
use super::roles::Roles;
use super::tenant;
use crate::cli::{Revoke, SessionCommand};
use crate::commands::App;
use crate::commands::collection::pick;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report, show_ms};

const FIELDS: &[Field] = &[
    Field::plain("session_id"),
    Field::plain("principal_id"),
    Field::plain("issuer"),
    Field::plain("subject"),
    Field::plain("service_account"),
    Field::plain("audience"),
    Field::plain("from"),
    Field::shown("created_at_ms", show_ms),
    Field::shown("refreshed_at_ms", show_ms),
    Field::shown("expires_at_ms", show_ms),
];

pub(in crate::commands) async fn run(app: &App, command: SessionCommand) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    match command {
        SessionCommand::Ls { principal } => {
            let mut all = api.fetch_all(routes.sessions()).await?;
            all.retain(|session| {
                principal
                    .as_deref()
                    .is_none_or(|principal| session.principal_id == principal)
            });
            Ok(app
                .output
                .report(&Report::list("felixctl.session.ls/1", FIELDS, all))?)
        }
        SessionCommand::End { session_id, yes } => {
            let all = api.fetch_all(routes.sessions()).await?;
            let session = pick(&all, |it| &it.session_id, &session_id, "session")?;
            let whose = session.principal_id;
            let what = format!("session {session_id} of {whose}");
            confirm::destroy(&what, &session_id, yes.into())?;
            api.call(routes.end_session(&session_id)).await?;
            Ok(app.output.say(&format!(
                "session {session_id} has ended; brokers refuse its tokens within seconds"
            ))?)
        }
    }
}

pub(in crate::commands) async fn revoke(app: &App, command: &Revoke) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    let kind = command.kind.name();
    let what = format!("every token of {kind} {} issued until now", command.id);
    confirm::destroy(&what, &command.id, command.yes.into())?;
    // The tokens of a deleted account or role can still be revoked, so an unknown name is not an error.
    let id = &command.id;
    if command.kind == RevokedKind::Principal {
        check_principal(app.output, &api, &routes, id).await;
    } else if command.kind == RevokedKind::Role
        && let Ok(roles) = Roles::read(&api, &routes).await
        && roles.check(id).is_err()
    {
        app.output
            .warn(&format!("this tenant has no role {id}; check the spelling"));
    }
    let spec = RevocationSpec {
        kind: command.kind,
        id: command.id.clone(),
        reason: command.reason.clone(),
    };
    api.call(routes.revoke(&spec)).await?;
    Ok(app
        .output
        .say(&format!("{what} is refused within seconds"))?)
}

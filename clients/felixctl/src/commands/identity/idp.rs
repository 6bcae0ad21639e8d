//! `idp ls | add | rm`.

use felix_meta::{ClaimMappings, IssuerRecord};

use super::tenant;
use crate::cli::{IdpAdd, IdpCommand};
use crate::commands::App;
use crate::commands::collection::pick;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const FIELDS: &[Field] = &[
    Field::plain("issuer"),
    Field::plain("audiences"),
    Field::plain("discovery_url"),
    Field::plain("jwks_url"),
    Field::plain("claim_mappings"),
];

pub(in crate::commands) async fn run(app: &App, command: IdpCommand) -> Result<(), Failure> {
    let (api, routes) = tenant(app).await?;
    match command {
        IdpCommand::Ls => {
            let all = api.fetch(routes.issuers()).await?.items;
            Ok(app
                .output
                .report(&Report::list("felixctl.idp.ls/1", FIELDS, all))?)
        }
        IdpCommand::Add(add) => {
            let add = record(add);
            api.call(routes.add_issuer(&add)).await?;
            Ok(app.output.say(&format!(
                "tokens of {} for {} are accepted",
                add.issuer,
                add.audiences.join(" or ")
            ))?)
        }
        IdpCommand::Rm { issuer, yes } => {
            let all = api.fetch(routes.issuers()).await?.items;
            pick(&all, |it| &it.issuer, &issuer, "identity provider")?;
            let what = format!("identity provider {issuer} and all its sessions");
            confirm::destroy(&what, &issuer, yes.into())?;
            api.call(routes.remove_issuer(&issuer)).await?;
            Ok(app
                .output
                .say(&format!("{issuer} is not trusted any more"))?)
        }
    }
}

fn record(add: IdpAdd) -> IssuerRecord {
    IssuerRecord {
        issuer: add.issuer,
        audiences: add.audiences,
        discovery_url: add.discovery_url,
        jwks_url: add.jwks_url,
        claim_mappings: ClaimMappings {
            subject_claim: add.subject_claim,
            groups_claim: add.groups_claim,
        },
    }
}

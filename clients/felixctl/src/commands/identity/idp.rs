//! `idp ls | add | rm`.

use felix_meta::{ClaimMappings, IssuerRecord};

use super::tenant;
use crate::cli::{IdpAdd, IdpCommand};
use crate::commands::App;
use crate::commands::collection::pick;
use crate::confirm;
use crate::exit::{Exit, Failure};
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
            let all = api.fetch(routes.issuers()).await?.items;
            let held = all
                .into_iter()
                .find(|it| it.issuer == add.issuer && !add.replace);
            let add = record(add, held)?;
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

/// Adds to the `held` record, which keeps its audiences and every setting that `add` omits.
fn record(add: IdpAdd, held: Option<IssuerRecord>) -> Result<IssuerRecord, Failure> {
    let claims = held
        .as_ref()
        .map_or_else(ClaimMappings::default, |it| it.claim_mappings.clone());
    let mut record = IssuerRecord {
        issuer: add.issuer,
        audiences: add.audiences,
        discovery_url: add.discovery_url,
        jwks_url: add.jwks_url,
        claim_mappings: ClaimMappings {
            subject_claim: add.subject_claim.unwrap_or(claims.subject_claim),
            groups_claim: add.groups_claim.unwrap_or(claims.groups_claim),
        },
    };
    let Some(held) = held else {
        return Ok(record);
    };
    if record.claim_mappings != held.claim_mappings {
        let ClaimMappings {
            subject_claim,
            groups_claim,
        } = held.claim_mappings;
        let message = format!(
            "{} is trusted with the claims `{subject_claim}` and `{groups_claim}`; with others, its users would lose their roles",
            held.issuer
        );
        let hint = format!(
            "to change them for all its clients, add --replace, and name each audience to keep: {}",
            held.audiences.join(", ")
        );
        return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
    }
    record.audiences.retain(|it| !held.audiences.contains(it));
    Ok(IssuerRecord {
        audiences: [held.audiences, record.audiences].concat(),
        discovery_url: record.discovery_url.or(held.discovery_url),
        jwks_url: record.jwks_url.or(held.jwks_url),
        ..record
    })
}

//! `whoami`: shows the current identity, its rights and its expiry.

use felix_auth::Audience;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::App;
use super::token::Claims;
use crate::credentials::Credentials;
use crate::exit::Failure;
use crate::output::row;
use crate::parse::show_time;
use crate::settings::{Credential, Settings};

pub(super) async fn run(app: &App) -> Result<(), Failure> {
    show(app, &app.settings()?).await
}

/// Shows the claims without verifying them, because the tokens are the user's own.
pub(super) async fn show(app: &App, settings: &Settings) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            principal: Option<&'a str>,
            name: Option<String>,
            issuer: Option<String>,
            subject: Option<String>,
            tenant: &'a str,
            context: Option<&'a str>,
            credential: Option<CredentialKind>,
            session: Vec<&'a str>,
            expires_at: Option<String>,
            renewable_until: Option<String>,
            actor: Option<&'a str>,
            roles: Vec<&'a str>,
            rights: Vec<&'a str> => format(lines),
        }
    }
    let mut claims = Vec::new();
    let mut refused = None;
    // Show only the credentials with the highest precedence. For example, if a broker token was given on the command
    // line, do not also show the rights of the context's control plane token.
    let audiences = [Audience::Broker, Audience::ControlPlane];
    let origin = |audience| settings.best_credential(audience).map(|it| it.0);
    let nearest = audiences.into_iter().filter_map(origin).max();
    for audience in audiences.into_iter().filter(|it| origin(*it) == nearest) {
        let token = match app.tokens(settings, audience) {
            Ok(tokens) => tokens.token().await,
            Err(failure) => Err(failure),
        };
        match token.and_then(|token| Claims::decode(token.reveal())) {
            Ok(one) => claims.push(one),
            Err(failure) => refused = refused.or(Some(failure)),
        }
    }
    let Some(first) = claims.first() else {
        return Err(refused.unwrap_or_else(|| Failure::usage("no credential is configured")));
    };
    let kept = kept(app, settings);
    let person = kept.as_ref().map(|kept| &kept.person);
    let shown = Row {
        principal: first.principal(),
        name: person.and_then(|person| person.name.clone()),
        issuer: person.and_then(|person| person.issuer.clone()),
        subject: person.and_then(|person| person.subject.clone()),
        tenant: first.tenant(),
        context: settings.context.as_deref(),
        credential: credential(settings),
        session: claims.iter().filter_map(Claims::session).collect(),
        expires_at: claims.iter().filter_map(Claims::expires_at).min().map(time),
        renewable_until: kept.as_ref().and_then(renewable_until).map(time),
        actor: first.actor(),
        roles: unique(claims.iter().flat_map(Claims::roles)),
        rights: unique(claims.iter().flat_map(Claims::permissions)),
    };
    Ok(app.output.one("felixctl.whoami/1", &shown)?)
}

/// The principal id of a user: the SHA-256 of the issuer and the subject.
pub(super) fn principal_id(issuer: &str, subject: &str) -> String {
    let digest = Sha256::digest(format!("{issuer}|{subject}").as_bytes());
    digest.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// The saved credentials of a sign-in. `None` for tokens and service accounts, which have no user to show.
fn kept(app: &App, settings: &Settings) -> Option<Credentials> {
    match settings.credential(Audience::Broker).ok()? {
        Credential::SignIn(_) => app.store(settings).ok()?.load().ok()?,
        Credential::Token(_)
        | Credential::TokenFile(_)
        | Credential::ServiceAccount(_)
        | Credential::File(_) => None,
    }
}

#[derive(Serialize)]
#[serde(rename_all = "snake_case")]
enum CredentialKind {
    Token,
    Login,
    #[serde(rename = "service account")]
    ServiceAccount,
}

fn credential(settings: &Settings) -> Option<CredentialKind> {
    let either = settings
        .credential(Audience::Broker)
        .or_else(|_| settings.credential(Audience::ControlPlane));
    Some(match either.ok()? {
        Credential::Token(_) | Credential::TokenFile(_) => CredentialKind::Token,
        Credential::SignIn(_) => CredentialKind::Login,
        Credential::ServiceAccount(_) | Credential::File(_) => CredentialKind::ServiceAccount,
    })
}

fn renewable_until(kept: &Credentials) -> Option<i64> {
    let ends = kept.tokens.values().filter_map(|token| {
        token.refresh_token.as_ref()?;
        token.refresh_expires_at
    });
    i64::try_from(ends.min()?).ok()
}

fn time(seconds: i64) -> String {
    show_time(seconds.saturating_mul(1_000))
}

fn texts(value: &Value) -> Vec<String> {
    let items = value.as_array().into_iter().flatten();
    items
        .filter_map(Value::as_str)
        .map(ToOwned::to_owned)
        .collect()
}

fn unique<'a>(texts: impl Iterator<Item = &'a str>) -> Vec<&'a str> {
    let mut unique = Vec::new();
    for text in texts {
        if !unique.contains(&text) {
            unique.push(text);
        }
    }
    unique
}

/// Shows the first few rights, and counts the rest.
fn lines(value: &Value) -> String {
    const SHOWN: usize = 12;
    let all = texts(value);
    if all.is_empty() {
        return "none".into();
    }
    let mut text = all
        .iter()
        .take(SHOWN)
        .cloned()
        .collect::<Vec<_>>()
        .join(", ");
    if all.len() > SHOWN {
        text.push_str(&format!(
            ", and {} more (--json shows all)",
            all.len() - SHOWN
        ));
    }
    text
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_principal_is_the_hash_of_both_names() {
        assert_eq!(
            principal_id("https://login.example.com", "42"),
            "0abd79d628af3e9180bd29bc4b1a0979f369a5211ace3a1d325b20dc446248b8"
        );
    }

    #[test]
    fn many_rights_are_cut_and_counted() {
        let many: Vec<String> = (0..20)
            .map(|n| format!("stream.publish:stream:t/n/s{n}"))
            .collect();
        let shown = lines(&json!(many));
        assert!(shown.ends_with("and 8 more (--json shows all)"), "{shown}");
        assert_eq!(lines(&json!([])), "none");
    }
}

//! `auth explain`: says why a token allows or denies an action.

use felix_auth::{
    Action, Audience, Lacks, Object, Permission, Permissions, Resource, TOKEN_BYTES_MAX, Verdict,
    explain,
};
use felix_model::close_matches;
use felix_process::text;

use super::App;
use super::token::Claims;
use crate::cli::AuthCommand;
use crate::credentials::now_seconds;
use crate::exit::{Exit, Failure};
use crate::output::row;
use crate::secret::Secret;

pub(super) async fn run(app: &App, command: &AuthCommand) -> Result<(), Failure> {
    row! {
        struct Row<'a> {
            allowed: bool,
            because: String,
            action: &'a str,
            object: &'a str,
            tenant: &'a str,
            nearest: Vec<String>,
        }
    }
    let AuthCommand::Explain { question } = command;
    let (token, action, object) = match question.as_slice() {
        [token, action, object] => (Some(token.as_str()), action, object),
        [action, object] => (None, action, object),
        _ => return Err(Failure::usage("give an action and an object")),
    };
    let request = request(action, object)?;
    let token = match token {
        Some("-") => from_stdin()?,
        Some(token) => token.into(),
        None => own_token(app, request.action).await?,
    };
    let claims = Claims::decode(token.reveal())?;
    let answer = answer(&claims, &request, now_seconds());
    app.output.one(
        "felixctl.auth.explain/1",
        &Row {
            allowed: answer.allowed,
            because: answer.because,
            action,
            object,
            tenant: claims.tenant(),
            nearest: answer.nearest,
        },
    )?;
    if answer.allowed {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Refused,
        format!("this token may not {action} on {object}"),
    ))
}

/// Returns the current token for the server that checks this action: a broker or the control plane.
async fn own_token(app: &App, action: Action) -> Result<Secret, Failure> {
    let settings = app.settings()?;
    let audience = audience_of(action);
    let tokens = match app.tokens(&settings, audience) {
        Err(_) if audience == Audience::ControlPlane => app.tokens(&settings, Audience::Broker)?,
        tokens => tokens?,
    };
    tokens.token().await
}

fn from_stdin() -> Result<Secret, Failure> {
    let bytes = text::read_bytes(std::io::stdin(), TOKEN_BYTES_MAX as u64);
    let text = bytes.and_then(|bytes| text::decode(&bytes));
    let text =
        text.map_err(|error| Failure::usage(format!("the input is not a token: {error}")))?;
    Ok(crate::settings::trimmed(&text)?)
}

fn request(action: &str, object: &str) -> Result<Permission, Failure> {
    let action: Action = action
        .parse()
        .map_err(|unknown: felix_auth::UnknownAction| {
            let names = Action::ALL.iter().map(|action| action.name());
            Failure::usage(unknown.to_string()).with_matches(close_matches(&unknown.0, names))
        })?;
    let object: Object = object.parse().map_err(|bad: felix_auth::BadObject| {
        Failure::usage(format!("{object:?} is not an object: {bad}"))
            .with_hint("for example stream:TENANT/default/orders or cache:TENANT/default/config")
    })?;
    Permission::new(action, object).map_err(|bad| Failure::usage(bad.to_string()))
}

fn audience_of(action: Action) -> Audience {
    let name = action.name();
    let of_controlplane = [
        "ns.", "tenant.", "rbac.", "node.", "token.", "audit.", "session.", "quota.",
    ]
    .iter()
    .any(|start| name.starts_with(start))
        || name.ends_with(".manage");
    if of_controlplane {
        Audience::ControlPlane
    } else {
        Audience::Broker
    }
}

struct AccessVerdict {
    allowed: bool,
    because: String,
    /// The grants that almost match the request. They are shown because one of them may have been meant to allow it.
    nearest: Vec<String>,
}

/// Decides whether the token allows the request, with the same matcher as the servers, and names the deciding grant.
/// Does not check the signature, revocations or the signing key, which only the servers can do.
fn answer(claims: &Claims, request: &Permission, now: u64) -> AccessVerdict {
    let permissions = claims.compiled();
    let found = match request.object.as_resource() {
        Some(resource) => exact(&permissions, request, &resource),
        None => pattern(&permissions, request),
    };
    let ended = if claims.expired(now) {
        Some("the token has expired".to_owned())
    } else {
        request
            .object
            .tenant()
            .filter(|tenant| *tenant != claims.tenant())
            .map(|tenant| {
                format!(
                    "the token is for tenant {}, the object belongs to tenant {tenant}",
                    claims.tenant()
                )
            })
    };
    match ended {
        Some(because) => AccessVerdict {
            allowed: false,
            because,
            nearest: Vec::new(),
        },
        None => found,
    }
}

/// Checks access to one resource, as a server does.
fn exact(
    permissions: &Permissions,
    request: &Permission,
    resource: &Resource<'_>,
) -> AccessVerdict {
    let explanation = explain(permissions, request.action, resource);
    let because = match &explanation.verdict {
        Verdict::Allowed { by } => granted_by(by, request.action),
        Verdict::Restricted { would, by } => {
            let by: Vec<String> = by.iter().map(ToString::to_string).collect();
            format!(
                "the token grants {would}, but {} limits it to other groups of this stream",
                by.join(" and ")
            )
        }
        Verdict::OtherTenant => "the object belongs to another tenant".to_owned(),
        Verdict::Missing => missing(
            explanation
                .near
                .iter()
                .any(|miss| miss.lacks != Lacks::Action),
            request.action,
        ),
    };
    AccessVerdict {
        allowed: matches!(explanation.verdict, Verdict::Allowed { .. }),
        because,
        nearest: explanation
            .near
            .iter()
            .map(|miss| miss.grant.to_string())
            .collect(),
    }
}

/// Checks access to a pattern. A single grant must cover every resource that the pattern matches.
fn pattern(permissions: &Permissions, request: &Permission) -> AccessVerdict {
    let grants = permissions.grants();
    let gives = |grant: &&Permission| {
        grant.action == request.action || request.action.implied_by().contains(&grant.action)
    };
    let holding = grants
        .iter()
        .find(|grant| gives(grant) && grant.object.holds(&request.object));
    let nearest: Vec<String> = grants
        .iter()
        .filter(gives)
        .map(ToString::to_string)
        .collect();
    match holding {
        Some(grant) => AccessVerdict {
            allowed: true,
            because: granted_by(grant, request.action),
            nearest: Vec::new(),
        },
        None => AccessVerdict {
            allowed: false,
            because: missing(!nearest.is_empty(), request.action),
            nearest,
        },
    }
}

fn granted_by(grant: &Permission, action: Action) -> String {
    if grant.action == action {
        format!("the token grants {grant}")
    } else {
        format!("the token grants {grant}, which implies {action}")
    }
}

fn missing(elsewhere: bool, action: Action) -> String {
    if elsewhere {
        format!("the token grants {action} only elsewhere")
    } else {
        format!("the token has no permission for {action}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use base64::Engine as _;
    use base64::engine::general_purpose::URL_SAFE_NO_PAD;
    use serde_json::json;

    fn verdict(perms: &[&str], action: &str, object: &str) -> AccessVerdict {
        let part = |json: serde_json::Value| URL_SAFE_NO_PAD.encode(json.to_string());
        let body = json!({"tid": "dev", "exp": 100, "perms": perms});
        let token = format!("{}.{}.", part(json!({})), part(body));
        let claims = Claims::decode(&token).expect("a token");
        answer(&claims, &request(action, object).expect("a question"), 50)
    }

    #[test]
    fn the_grant_that_decides_is_named() {
        let yes = verdict(
            &["stream.publish:stream:dev/default/*"],
            "stream.publish",
            "stream:dev/default/orders",
        );
        assert!(yes.allowed);
        assert_eq!(
            yes.because,
            "the token grants stream.publish:stream:dev/default/*"
        );
        let implied = verdict(
            &["cache.read:cache:dev/default/*"],
            "cache.watch",
            "cache:dev/default/config",
        );
        assert!(implied.allowed);
        assert!(
            implied.because.ends_with("which implies cache.watch"),
            "{}",
            implied.because
        );
    }

    #[test]
    fn a_refusal_says_what_is_missing() {
        let elsewhere = verdict(
            &["stream.publish:stream:dev/default/payments"],
            "stream.publish",
            "stream:dev/default/orders",
        );
        assert!(!elsewhere.allowed);
        assert_eq!(
            elsewhere.nearest,
            ["stream.publish:stream:dev/default/payments"]
        );
        let nothing = verdict(&[], "stream.publish", "stream:dev/default/orders");
        assert_eq!(
            nothing.because,
            "the token has no permission for stream.publish"
        );
        let other = verdict(
            &["stream.publish:stream:dev/default/*"],
            "stream.publish",
            "stream:acme/default/orders",
        );
        assert!(
            other.because.contains("belongs to tenant acme"),
            "{}",
            other.because
        );
    }

    #[test]
    fn a_pattern_needs_one_grant_that_covers_all_of_it() {
        let rooms = &["stream.publish:stream:dev/default/room.*"];
        assert!(verdict(rooms, "stream.publish", "stream:dev/default/room.7").allowed);
        assert!(verdict(rooms, "stream.publish", "stream:dev/default/room.eu.*").allowed);
        let wider = verdict(rooms, "stream.publish", "stream:dev/default/*");
        assert!(!wider.allowed);
        assert_eq!(wider.nearest, rooms);
    }

    #[test]
    fn a_group_grant_that_restricts_is_named() {
        let grants = &[
            "stream.subscribe:stream:dev/default/orders",
            "group.consume:group:dev/default/orders/billing",
        ];
        let other = verdict(grants, "group.consume", "group:dev/default/orders/audit");
        assert!(!other.allowed);
        assert!(
            other.because.contains("orders/billing"),
            "{}",
            other.because
        );
    }

    #[test]
    fn a_misspelt_action_gets_a_suggestion() {
        let failure = request("stream.publsh", "stream:a/b/c").expect_err("unknown");
        assert_eq!(failure.did_you_mean, ["stream.publish"]);
        assert_eq!(
            request("stream.publish", "streams")
                .expect_err("bad object")
                .exit,
            Exit::Usage
        );
    }
}

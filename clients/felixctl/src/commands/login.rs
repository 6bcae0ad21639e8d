//! Runs `login` and `logout`.

use std::path::PathBuf;

use felix_auth::Audience;
use felix_meta::http::{GROUPS_OMITTED, NO_PERMISSIONS};

use super::{App, whoami};
use crate::cli::{Connection, Login};
use crate::contexts::{Contexts, OnNameClash};
use crate::credentials::{Credentials, Person, Store};
use crate::exit::{Exit, Failure, PRINCIPAL_ID, REASON};
use crate::settings::Settings;
use crate::sign_in::{self, Flow, SignIn, SubjectToken};

/// The name of the context that the first sign-in creates, unless the user names one.
const FIRST_CONTEXT: &str = "default";
/// If the selected context already has a token or key, `login` leaves it alone and signs in to a copy. The copy's name
/// ends with this suffix.
const LOGIN_SUFFIX: &str = "-login";
/// Each token is valid either for brokers or for the control plane, so `login` asks for one of each.
const AUDIENCES: [Audience; 2] = [Audience::Broker, Audience::ControlPlane];

/// The context and settings that a sign-in will use.
struct Plan {
    file: PathBuf,
    contexts: Contexts,
    settings: Settings,
    sign_in: SignIn,
    store: Store,
}

pub(super) async fn login(app: &App, args: Login) -> Result<(), Failure> {
    let plan = Plan::make(app, &args)?;
    let exchange = app.exchange(&plan.settings)?;
    let chosen = ask_provider(app, &plan.sign_in, &args).await?;
    let mut kept = Credentials::new(&exchange.addresses.given(), &exchange.tenant);
    kept.person = Person {
        issuer: Some(plan.sign_in.issuer.clone()),
        subject: chosen.claims.text("sub").map(ToOwned::to_owned),
        name: chosen.claims.name().map(ToOwned::to_owned),
    };
    let mut refused = None;
    for audience in AUDIENCES {
        match exchange
            .exchange(&chosen.token, audience)
            .await
            .map_err(Failure::from)
        {
            Ok(issued) => kept.keep(audience, issued),
            // One refusal is not fatal, because the user may have rights only on the brokers or only on the control
            // plane.
            Err(failure) if failure.exit == Exit::Refused => refused = Some(failure),
            Err(failure) => return Err(failure),
        }
    }
    if let (true, Some(failure)) = (kept.tokens.is_empty(), refused) {
        return Err(explain_refusal(failure, &plan.sign_in, &chosen));
    }
    {
        let _locked = plan.store.lock().await?;
        plan.store.save(&kept)?;
    }
    plan.contexts.save(&plan.file)?;
    let name = kept
        .person
        .name
        .as_deref()
        .or(kept.person.subject.as_deref());
    app.output.say(&format!(
        "You are signed in as {}.",
        crate::output::escape_line(name.unwrap_or("an unnamed user").as_bytes())
    ))?;
    whoami::show(app, &plan.settings).await
}

impl Plan {
    /// Checks all local settings before the user is sent to the browser.
    fn make(app: &App, args: &Login) -> Result<Self, Failure> {
        let file = app.config_file()?;
        let mut contexts = Contexts::load(&file)?;
        let named = app
            .global
            .context
            .clone()
            .or_else(|| contexts.current.clone());
        let mut name = named.unwrap_or_else(|| FIRST_CONTEXT.to_owned());
        let mut connection = contexts.contexts.get(&name).cloned().unwrap_or_default();
        if app.global.context.is_none()
            && connection.sign_in.is_none()
            && has_own_credential(&connection)
        {
            name.push_str(LOGIN_SUFFIX);
            let earlier = contexts.contexts.get(&name).cloned().unwrap_or_default();
            let addresses = std::mem::replace(&mut connection, earlier);
            remember(&mut connection, addresses);
            contexts.current = Some(name.clone());
        }
        let sign_in = remembered(connection.sign_in.take(), args)?;
        remember(&mut connection, app.global.connection.flags_to_save());
        connection.sign_in = Some(sign_in.clone());
        contexts.add(&name, connection, OnNameClash::Replace)?;
        let settings = Settings::resolve(
            app.global.connection.clone(),
            &contexts.clone().with_full_paths(&file),
            Some(&name),
        )?;
        let sign_in = settings.connection.sign_in.clone().unwrap_or(sign_in);
        let store = Store::beside(&file, &name);
        Ok(Self {
            file,
            contexts,
            settings,
            sign_in,
            store,
        })
    }
}

/// Merges the flags with the remembered options. If the issuer changes, none of the old options are kept.
fn remembered(before: Option<SignIn>, args: &Login) -> Result<SignIn, Failure> {
    let before = before.filter(|before| {
        args.issuer
            .as_ref()
            .is_none_or(|issuer| *issuer == before.issuer)
    });
    let absolute = |path: &PathBuf| std::path::absolute(path).unwrap_or_else(|_| path.clone());
    let missing = |what: &str, flag: &str| {
        Failure::usage(format!("no {what} is configured")).with_hint(format!(
            "give {flag} once; the context remembers it. Without an identity provider, see `felixctl service-account create`"
        ))
    };
    let issuer = args.issuer.clone();
    let issuer = issuer.or_else(|| before.as_ref().map(|it| it.issuer.clone()));
    let client_id = args.client_id.clone();
    let client_id = client_id.or_else(|| before.as_ref().map(|it| it.client_id.clone()));
    let secret = args.client_secret_file.as_ref().map(absolute);
    let old = before.as_ref();
    Ok(SignIn {
        issuer: issuer.ok_or_else(|| missing("identity provider", "--issuer"))?,
        client_id: client_id.ok_or_else(|| missing("client id", "--client-id"))?,
        client_secret_file: secret.or_else(|| old.and_then(|it| it.client_secret_file.clone())),
        scope: args
            .scope
            .clone()
            .or_else(|| old.and_then(|it| it.scope.clone())),
        audience: args
            .audience
            .clone()
            .or_else(|| old.and_then(|it| it.audience.clone())),
        redirect: args
            .redirect
            .clone()
            .or_else(|| old.and_then(|it| it.redirect.clone())),
        exchange: args.exchange.or_else(|| old.and_then(|it| it.exchange)),
    })
}

/// Saves the connection flags of `login` in the context. Token flags are not saved, because the sign-in replaces
/// them.
fn remember(connection: &mut Connection, flags: Connection) {
    let addresses = Connection {
        credentials_file: None,
        token: None,
        token_file: None,
        service_account_key_file: None,
        controlplane_token: None,
        controlplane_token_file: None,
        ..flags
    };
    *connection = addresses.or(std::mem::take(connection));
}

async fn ask_provider(app: &App, sign_in: &SignIn, args: &Login) -> Result<SubjectToken, Failure> {
    let flow = match (args.device, args.no_browser) {
        (true, _) => Flow::Device,
        (_, true) => Flow::PrintAddress,
        _ => Flow::OpenBrowser,
    };
    let tokens = sign_in::run(sign_in, flow, app.timeout()).await?;
    SubjectToken::among(tokens, sign_in.upstream())
}

/// Adds a hint to a refused sign-in. Usually the user has no role yet, so the hint names the principal that needs a
/// role.
fn explain_refusal(failure: Failure, sign_in: &SignIn, chosen: &SubjectToken) -> Failure {
    // The control plane's message already gives the reason.
    if failure.detail(REASON) == Some(GROUPS_OMITTED) {
        return failure;
    }
    if failure.detail(REASON) != Some(NO_PERMISSIONS) {
        if chosen.claims.text("ver") == Some("1.0") && sign_in.issuer.ends_with("/v2.0") {
            return failure.with_hint(
                "Entra ID issued a version 1 token; set requestedAccessTokenVersion to 2 in the API's manifest, and trust the API's client id as the audience",
            );
        }
        return failure.with_hint(
            "`felixctl idp ls` lists the providers and audiences that the tenant trusts",
        );
    }
    // Prefer the principal id from the control plane, which knows which claim names the user. Otherwise compute the id
    // from `sub`, the default claim.
    let named = failure.detail(PRINCIPAL_ID);
    let caveat = if named.is_some() {
        ""
    } else {
        "\n  (the id differs if the provider was added with --subject-claim)"
    };
    let principal = named.map(str::to_owned).or_else(|| {
        Some(whoami::principal_id(
            &sign_in.issuer,
            chosen.claims.text("sub")?,
        ))
    });
    Failure {
        message: "the provider signed you in, but you have no role in this tenant yet".to_owned(),
        ..failure
    }
    .with_hint(format!(
        "an administrator can give you a role: felixctl rbac grouping add {} ROLE{caveat}",
        principal.as_deref().unwrap_or("PRINCIPAL")
    ))
}

pub(super) async fn logout(app: &App) -> Result<(), Failure> {
    let settings = app.settings()?;
    let store = app.store(&settings)?;
    let _locked = store.lock().await?;
    // Delete the saved tokens even if they cannot be read.
    let kept = store.load().ok().flatten();
    let there = store.remove()?;
    restore_context(app, settings.context.as_deref().unwrap_or_default())?;
    let Some(kept) = kept else {
        return Ok(app.output.say(if there {
            "the saved tokens were deleted"
        } else {
            "you were not signed in"
        })?);
    };
    let exchange = app.exchange(&settings)?;
    for issued in kept.tokens.values() {
        if let Some(token) = &issued.refresh_token {
            exchange
                .end(token)
                .await
                .map_err(Failure::from)
                .map_err(|failure| Failure {
                    message: format!(
                        "the saved tokens were deleted, but the session could not be ended: {}",
                        failure.message
                    ),
                    ..failure
                })?;
        }
    }
    Ok(app
        .output
        .say("you are signed out, and your session has ended")?)
}

fn has_own_credential(context: &Connection) -> bool {
    context.token.is_some()
        || context.token_file.is_some()
        || context.controlplane_token.is_some()
        || context.controlplane_token_file.is_some()
        || context.service_account_key_file.is_some()
}

/// Goes back to the credential that was in use before `login`.
fn restore_context(app: &App, name: &str) -> Result<(), Failure> {
    let file = app.config_file()?;
    let mut contexts = Contexts::load(&file)?;
    if let Some(context) = contexts.contexts.get_mut(name)
        && has_own_credential(context)
        && context.sign_in.take().is_some()
    {
        contexts.save(&file)?;
    } else if let Some(before) = name.strip_suffix(LOGIN_SUFFIX)
        && contexts.current.as_deref() == Some(name)
        && contexts.select(before).is_ok()
    {
        contexts.save(&file)?;
        app.output
            .say(&format!("switched back to context {before}"))?;
    }
    Ok(())
}

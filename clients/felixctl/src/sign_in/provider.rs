//! Runs a sign-in from the terminal: tells the user where to go, and waits for the provider's tokens.

use std::path::Path;
use std::time::Duration;

use felix_auth::oidc::{advice, needs_sign_in};
use felix_controlplane_client::http;
use felix_login::{Provider, ProviderFailed, Secret, Settings, Tokens, is_secure};

use super::listener::{Denial, Listener, Redirect};
use super::{SignIn, browser};
use crate::exit::{Exit, Failure};
use crate::output::escape_line;
use crate::trust::{self, Tls};

/// How long the user may take in the browser.
const RESPONSE_WAIT: Duration = Duration::from_secs(300);
/// The most characters of a provider's code or URL that are printed.
const SHOWN_CHARS_MAX: usize = 300;

/// How the user reaches the provider's page.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Flow {
    /// `felixctl` opens the page in this machine's browser.
    OpenBrowser,
    /// `felixctl` prints the page's address, and the user opens it.
    PrintAddress,
    /// The user types a code on any machine.
    Device,
}

/// Signs in at the provider.
///
/// # Errors
/// When the provider cannot be reached, refuses, or gives an answer that is not for this request.
pub async fn run(sign_in: &SignIn, flow: Flow, timeout: Duration) -> Result<Tokens, Failure> {
    if !sign_in.issuer.parse().is_ok_and(|url| is_secure(&url)) {
        let message = "the issuer must be an https URL without a password or a #";
        return Err(Failure::usage(message));
    }
    let secret = sign_in.client_secret_file.as_deref();
    let settings = Settings {
        issuer: sign_in.issuer.clone(),
        client_id: sign_in.client_id.clone(),
        client_secret: secret.map(read_secret).transpose()?,
        scopes: sign_in.scope().to_owned(),
        audience: sign_in.audience.clone(),
        native: true,
    };
    let tls = trust::client_config(&sign_in.issuer, &Tls::default())?;
    let client = http::client_for(&sign_in.issuer, tls)
        .timeout(timeout)
        .build()
        .map_err(|error| Failure::failed(format!("cannot create the HTTP client: {error}")))?;
    let provider = Provider::new(settings, client);
    match flow {
        Flow::Device => Ok(device_flow(&provider).await?),
        Flow::OpenBrowser | Flow::PrintAddress => code_flow(&provider, sign_in, flow).await,
    }
}

async fn device_flow(provider: &Provider) -> Result<Tokens, ProviderFailed> {
    let device = provider.begin_device().await?;
    let code = shown(&device.user_code);
    match device.verification_uri_complete.as_deref().map(shown) {
        Some(page) => {
            eprintln!(
                "Open this page on any machine, and check that it shows the code {code}:\n\n  {page}\n"
            );
        }
        None => eprintln!(
            "Open this page on any machine and type the code {code}:\n\n  {}\n",
            shown(device.page())
        ),
    }
    provider.poll_device(&device).await
}

async fn code_flow(provider: &Provider, sign_in: &SignIn, flow: Flow) -> Result<Tokens, Failure> {
    let mut listener = Listener::bind(Redirect::parse(sign_in.redirect.as_deref())?).await?;
    let redirect_uri = listener.redirect_uri();
    let begun = provider.begin(&redirect_uri, None).await?;
    let url = &begun.url;
    if flow == Flow::OpenBrowser && browser::open(url) {
        eprintln!("Opening this page in your browser:\n\n  {url}\n");
    } else {
        eprintln!("Open this page in the browser of this machine:\n\n  {url}\n");
    }
    eprintln!("If the provider rejects the redirect address, register {redirect_uri} there.");
    let state = begun.state.reveal().into();
    let returned = tokio::time::timeout(RESPONSE_WAIT, listener.returned(&state)).await;
    let returned = returned.map_err(|_| {
        let seconds = RESPONSE_WAIT.as_secs();
        let message = format!("the sign-in was not completed within {seconds} s");
        Failure::new(Exit::Unavailable, message)
            .with_hint("--device signs in with the browser of another machine")
    })??;
    let redeem = async {
        provider.check_issuer(returned.issuer.as_deref()).await?;
        match &returned.outcome {
            Ok(code) => provider.redeem(code.reveal(), &begun.proof).await,
            Err(Denial { error, description }) => {
                Err(ProviderFailed::refused(error, Some(description)))
            }
        }
    };
    let tokens = redeem.await.map_err(Failure::from);
    listener.finish(&tokens).await;
    tokens
}

impl From<ProviderFailed> for Failure {
    fn from(failed: ProviderFailed) -> Self {
        let message = failed.to_string();
        let again = "sign in again with `felixctl login`, and complete every step in the browser";
        let hint = advice(&message);
        let (failure, hint) = match failed {
            ProviderFailed::Unreachable(cause) => {
                let message = format!("the identity provider cannot be reached: {cause}");
                (Self::new(Exit::Unavailable, message), None)
            }
            ProviderFailed::Expired => (Self::new(Exit::Unavailable, message), None),
            ProviderFailed::Malformed(_) => (Self::failed(message), None),
            ProviderFailed::Invalid(_) => (Self::new(Exit::Refused, message), hint),
            ProviderFailed::Refused(refusal) => (
                Self::new(Exit::Refused, message),
                hint.or_else(|| needs_sign_in(&refusal).then_some(again)),
            ),
        };
        hint.into_iter().fold(failure, Self::with_hint)
    }
}

fn shown(text: &str) -> String {
    let short: String = text.chars().take(SHOWN_CHARS_MAX).collect();
    escape_line(short.as_bytes())
}

fn read_secret(file: &Path) -> Result<Secret, Failure> {
    crate::text::read_secret(file)
        .map(Secret::new)
        .map_err(|error| Failure::usage(format!("{} cannot be read: {error}", file.display())))
}

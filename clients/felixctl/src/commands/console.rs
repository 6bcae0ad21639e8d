//! `console`: serves the web console on loopback, with the context's credentials.

use std::path::PathBuf;

use base64::Engine as _;
use base64::engine::general_purpose::{STANDARD, URL_SAFE_NO_PAD};
use felix_auth::Audience;
use felix_client::TokenSource;
use felix_controlplane_client::{self as controlplane, Api, Trust};
use felix_gateway::{LocalUser, start_local_console};
use felix_process::{stop_signal, tls, write_private};

use super::App;
use super::connect::{builder, connect};
use super::credential::Tokens;
use crate::cli::Console;
use crate::exit::{Exit, Failure};
use crate::output::{Report, row};
use crate::secret::Secret;
use crate::settings::Settings;
use crate::sign_in::browser;
use crate::trust::read_certificates;

row! { struct Row<'a> { link: &'a str } }

pub(super) async fn run(app: &App, args: &Console) -> Result<(), Failure> {
    let mut stop = std::pin::pin!(stop_signal());
    let user = tokio::select! {
        user = Box::pin(local_user(app, args)) => user?,
        () = &mut stop => return Err(Failure::interrupted()),
    };
    let secret = user.link_secret.clone();
    let console = start_local_console(args.port.unwrap_or(0), user).await;
    let console = console.map_err(|error| Failure::failed(error.to_string()))?;
    // Put the secret in the URL's fragment. Browsers do not send the fragment, so it reaches no log.
    let link = format!(
        "http://{}/console/#link={}",
        console.address(),
        secret.reveal()
    );
    app.output.text(&match app.output.is_json() {
        true => Report::of("felixctl.console/1", &Row { link: &link }).ndjson(),
        false => format!("{link}\n"),
    })?;
    app.output
        .note("The link works once. Press Ctrl-C to stop the console.");
    let _redirect = (app.output.terminal && !args.no_browser).then(|| RedirectFile::open(&link));
    stop.await;
    Ok(())
}

async fn local_user(app: &App, args: &Console) -> Result<LocalUser, Failure> {
    let settings = app.settings()?;
    // Connect once, so that wrong settings fail with the same advice as in other commands.
    connect(app, &settings).await?.close().await;
    let controlplane = match controlplane(app, &settings).await {
        Err(failure) if matches!(failure.exit, Exit::Usage | Exit::Refused) => {
            let lacks = "the console cannot show the cluster or manage streams";
            app.output.warn(&format!("{lacks}: {}", failure.message));
            None
        }
        found => Some(found?),
    };
    Ok(LocalUser {
        tenant: settings.tenant()?.to_owned(),
        namespace: settings.namespace().to_owned(),
        client: builder(app, &settings).await?,
        tokens: renewing(app.tokens(&settings, Audience::Broker)?),
        controlplane,
        writes: !args.read_only,
        link_secret: random()?,
        key: random()?,
    })
}

async fn controlplane(app: &App, settings: &Settings) -> Result<(Api, TokenSource), Failure> {
    let url = settings.controlplane_urls()?;
    let api = Api::with_trust(url, controlplane::TokenSource::None, &trust(settings)?);
    let api = api.map_err(|error| Failure::usage(error.to_string()))?;
    let tokens = || app.tokens(settings, Audience::ControlPlane);
    match tokens()?.token().await {
        // Start even if the control plane is down, because the console is most useful during an outage.
        Err(failure) if failure.exit != Exit::Unavailable => Err(failure),
        _ => Ok((api, renewing(tokens()?))),
    }
}

fn trust(settings: &Settings) -> Result<Trust, Failure> {
    let files = settings.controlplane_tls()?;
    let trust = match &files.ca_file {
        // `roots_file` reloads the file, so the console keeps working when the authority is rotated.
        Some(file) if !files.system_roots => {
            Trust::roots_file(file).map_err(|error| Failure::usage(error.to_string()))?
        }
        file => {
            let own = file.as_deref().map(read_certificates).transpose()?;
            let own = own.unwrap_or_default().concat().into_bytes();
            Trust::roots(Some(&[own, system_roots()].concat()))
        }
    };
    Ok(match &files.identity {
        Some(own) => trust.presenting(
            tls::read_pem(&own.cert_file)?,
            tls::read_pem(&own.key_file)?,
        ),
        None => trust,
    })
}

/// The machine's usable certificate authorities, as PEM.
fn system_roots() -> Vec<u8> {
    let roots = rustls_native_certs::load_native_certs().certs.into_iter();
    roots
        .map(|root| STANDARD.encode(root))
        .map(|text| format!("-----BEGIN CERTIFICATE-----\n{text}\n-----END CERTIFICATE-----\n"))
        .filter(|pem| tls::parse_roots(pem.as_bytes()).is_ok())
        .flat_map(String::into_bytes)
        .collect()
}

fn renewing(tokens: Tokens) -> TokenSource {
    TokenSource::provider(move || {
        let tokens = tokens.clone();
        async move {
            let token = match &tokens {
                Tokens::Renewed(source) => source.next_token().await.map_err(Failure::from),
                Tokens::Given(_) | Tokens::File(_) => tokens.token().await,
            };
            token
                .map(|token| token.reveal().to_owned())
                .map_err(|failure| failure.message)
        }
    })
}

fn random() -> Result<Secret, Failure> {
    let mut bytes = [0; 32];
    let filled = getrandom::fill(&mut bytes);
    filled.map_err(|error| Failure::failed(format!("cannot generate a secret: {error}")))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes).into())
}

/// A private HTML file that redirects to the console's link. The browser is started with the file's name instead of the
/// link, because every user of the machine can read a process's arguments.
struct RedirectFile(PathBuf);

impl RedirectFile {
    /// Writes the file and opens it in a browser. Returns `None` if no browser was started; the user then opens the
    /// printed link.
    fn open(link: &str) -> Option<Self> {
        let name = format!("felix-console-{}.html", random().ok()?.reveal());
        let file = Self(std::env::temp_dir().join(name));
        let page =
            format!("<!doctype html><meta http-equiv=\"refresh\" content=\"0;url={link}\">\n");
        write_private(&file.0, page.as_bytes()).ok()?;
        browser::open(file.0.to_str()?).then_some(file)
    }
}

impl Drop for RedirectFile {
    fn drop(&mut self) {
        // Ignore a failure, because the link is useless once the console has stopped.
        let _ = std::fs::remove_file(&self.0);
    }
}

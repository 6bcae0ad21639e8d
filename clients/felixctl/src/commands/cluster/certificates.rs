//! `cluster names` and `cluster rotate-ca`: change the hosts' certificates, and wait until every host has applied
//! the change.

use std::time::Duration;

use felix_controlplane_client::routes;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

use super::member_api;
use crate::commands::App;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report};

const CHECK_AGAIN: Duration = Duration::from_millis(500);

#[derive(Deserialize, Serialize)]
struct Certificates {
    names: Vec<String>,
    authority: String,
    rotation: Option<String>,
    #[serde(skip_serializing)]
    next_authority_pem: Option<String>,
    waiting_for: Vec<String>,
}

pub(super) async fn names(app: &App, add: &[String], remove: &[String]) -> Result<(), Failure> {
    let certificates = match add.is_empty() && remove.is_empty() {
        true => ask(app, None).await?,
        false => {
            change(
                app,
                json!({ "change": "names", "add": add, "remove": remove }),
            )
            .await?
        }
    };
    show(app, &certificates)
}

pub(super) async fn begin_rotation(app: &App) -> Result<(), Failure> {
    let certificates = change(app, json!({ "change": "begin_rotation" })).await?;
    if certificates.rotation.is_some() {
        app.output.note(
            "Every host trusts the old and the new authority. Run \
             `felixctl credentials renew FILE` for each credentials file, and give Kafka clients the new ca.pem. \
             Then run `felixctl cluster rotate-ca --finish`.",
        );
    }
    show(app, &certificates)
}

pub(super) async fn finish_rotation(app: &App) -> Result<(), Failure> {
    let file = app.settings()?.controlplane_tls()?.ca_file;
    if let (Some(file), Some(next)) = (file, ask(app, None).await?.next_authority_pem) {
        let trusted = felix_process::tls::read_certificates(&file).unwrap_or_default();
        let next = felix_process::tls::parse_certificates(next.as_bytes()).unwrap_or_default();
        if !next.iter().all(|authority| trusted.contains(authority)) {
            let message = format!(
                "{} lacks the new authority, so this context would stop working",
                file.display()
            );
            let hint = "run `felixctl cluster connect` on a member, or renew the credentials file";
            return Err(Failure::new(Exit::Conflict, message).with_hint(hint));
        }
    }
    let certificates = change(app, json!({ "change": "finish_rotation" })).await?;
    app.output.note("The hosts no longer trust the old authority. Renew the credentials files again, so that clients drop it too.");
    show(app, &certificates)
}

pub(super) async fn cancel_rotation(app: &App) -> Result<(), Failure> {
    let certificates = change(app, json!({ "change": "cancel_rotation" })).await?;
    show(app, &certificates)
}

/// Submits a certificate change, and waits until every host has applied it.
async fn change(app: &App, change: Value) -> Result<Certificates, Failure> {
    let mut certificates = ask(app, Some(&change)).await?;
    let mut shown = String::new();
    loop {
        let is_at_rest = certificates
            .rotation
            .as_ref()
            .is_none_or(|step| step == "distributing");
        if is_at_rest && certificates.waiting_for.is_empty() {
            return Ok(certificates);
        }
        let hosts = certificates.waiting_for.join(", ");
        if !hosts.is_empty() && hosts != shown {
            app.output.note(&format!(
                "Waiting for {hosts}. A host that is down must return or be replaced; the \
                 change continues if you stop this command."
            ));
            shown = hosts;
        }
        tokio::time::sleep(CHECK_AGAIN).await;
        match ask(app, None).await {
            Ok(newer) => certificates = newer,
            Err(failure) if failure.exit == Exit::Unavailable => app.output.warn(&failure.message),
            Err(failure) => return Err(failure),
        }
    }
}

/// Applies `change`, if any, and returns the state of the certificates. Connects anew for each call, because a rotation
/// changes the trusted authorities.
async fn ask(app: &App, change: Option<&Value>) -> Result<Certificates, Failure> {
    let api = member_api(app, &app.settings()?).await?;
    let route = change.map_or_else(routes::host_certificates, routes::host_change_certificates);
    let answer = serde_json::from_value(api.call(route).await?);
    answer.map_err(|error| Failure::failed(format!("the host's answer cannot be read: {error}")))
}

fn show(app: &App, certificates: &Certificates) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("names"),
        Field::plain("authority"),
        Field::plain("rotation"),
        Field::plain("waiting_for"),
    ];
    let report = Report::one(
        "felixctl.cluster.certificates/1",
        FIELDS,
        &json!(certificates),
    );
    Ok(app.output.report(&report)?)
}

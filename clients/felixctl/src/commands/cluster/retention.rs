//! `cluster hold-retention`: shows, moves or ends the hold on retention by age.

use std::time::Duration;

use felix_controlplane_client::routes;
use felix_meta::http::{RestorePatch, RetentionHold, RetentionHoldSpec};

use crate::api::Api;
use crate::commands::{App, restore_one};
use crate::confirm::{self, Confirmation};
use crate::exit::Failure;
use crate::output::{Field, Report};

pub(super) async fn hold(
    app: &App,
    duration: Option<Duration>,
    end: bool,
    stream: Option<&str>,
    asking: Confirmation,
) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[Field::plain("until_ms")];
    let seconds = match duration.map(|it| u32::try_from(it.as_secs())) {
        None => end.then_some(0),
        Some(Ok(seconds @ 1..)) => Some(seconds),
        Some(_) => {
            return Err(Failure::usage(
                "--for must be between one second and 136 years; --end ends the hold",
            ));
        }
    };
    let api = app.controlplane(&app.settings()?).await?;
    if let Some(seconds) = seconds.filter(|_| asking == Confirmation::Ask) {
        let ends = felix_process::unix_ms().saturating_add(u64::from(seconds) * 1000);
        let before = apply(app, &api, stream, None).await?.until_ms;
        if before.is_some_and(|until| seconds == 0 || ends < until) {
            let what = "ends the hold early. Records that are older than their stream's retention are then deleted";
            confirm::accept(what, stream.unwrap_or("cluster"), asking)?;
        }
    }
    let hold = apply(app, &api, stream, seconds).await?;
    if app.output.is_json() {
        return Ok(app.output.report(&Report::one(
            "felixctl.cluster.hold-retention/1",
            FIELDS,
            &hold,
        ))?);
    }
    let subject = stream.map_or_else(|| "The cluster".to_owned(), |name| format!("Stream {name}"));
    let mut text = match (hold.until_ms, seconds) {
        (Some(until), _) => held(&subject, until),
        (None, Some(_)) => format!("{subject} no longer holds its retention by age.\n"),
        (None, None) => format!("{subject} does not hold its retention by age.\n"),
    };
    if stream.is_none() {
        for item in api.fetch(routes::restores()).await?.items {
            let subject = format!(
                "With a hold of its own, which only --stream changes, {}",
                item.resource
            );
            text.extend(
                item.retention_held_until_ms
                    .map(|until| held(&subject, until)),
            );
        }
    }
    Ok(app.output.text(&text)?)
}

/// Makes the hold of a stream or of the cluster last for `seconds`, if they are given, and returns it.
async fn apply(
    app: &App,
    api: &Api,
    stream: Option<&str>,
    seconds: Option<u32>,
) -> Result<RetentionHold, Failure> {
    Ok(match (stream, seconds) {
        (Some(name), _) => {
            let patch = RestorePatch {
                resource: restore_one::resource(app, "stream", name)?,
                hold_seconds: seconds,
                resume_schedules: false,
            };
            let item = api.fetch(routes::update_restore(&patch)).await?;
            RetentionHold {
                until_ms: item.retention_held_until_ms,
            }
        }
        (None, Some(seconds)) => {
            api.fetch(routes::set_retention_hold(&RetentionHoldSpec { seconds }))
                .await?
        }
        (None, None) => api.fetch(routes::retention_hold()).await?,
    })
}

fn held(subject: &str, until_ms: u64) -> String {
    let until = felix_process::show_time(until_ms.cast_signed());
    format!("{subject} holds its retention by age until {until}.\n")
}

//! `cluster hold-retention`: shows, moves or ends the hold on retention by age.

use std::time::Duration;

use felix_controlplane_client::routes;
use felix_meta::http::RetentionHoldSpec;

use crate::commands::App;
use crate::exit::Failure;
use crate::output::{Field, Report};

pub(super) async fn hold(app: &App, duration: Option<Duration>, end: bool) -> Result<(), Failure> {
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
    let route = match seconds {
        Some(seconds) => routes::set_retention_hold(&RetentionHoldSpec { seconds }),
        None => routes::retention_hold(),
    };
    let hold = api.fetch(route).await?;
    if app.output.is_json() {
        return Ok(app.output.report(&Report::one(
            "felixctl.cluster.hold-retention/1",
            FIELDS,
            &hold,
        ))?);
    }
    Ok(app.output.text(&match hold.until_ms {
        Some(until) => format!(
            "Retention by age is held until {}.\n",
            felix_process::show_time(until.cast_signed())
        ),
        None => "Retention by age is not held.\n".to_owned(),
    })?)
}

//! `version`.

use serde_json::json;

use super::App;
use crate::exit::Failure;
use crate::output::{Field, Report};

/// Prints the version.
pub(super) fn version(app: &App) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[Field::plain("version"), Field::plain("record_schema")];
    let report = Report::one(
        "felixctl.version/1",
        FIELDS,
        &json!({
            "version": env!("CARGO_PKG_VERSION"),
            "record_schema": crate::output::RECORD_SCHEMA,
        }),
    );
    Ok(app.output.report(&report)?)
}

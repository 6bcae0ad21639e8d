//! `version`.

use super::App;
use crate::exit::Failure;
use crate::output::{RECORD_SCHEMA, row};

pub(super) fn version(app: &App) -> Result<(), Failure> {
    row! { struct Row<'a> { version: &'a str, record_schema: &'a str } }
    Ok(app.output.one(
        "felixctl.version/1",
        &Row {
            version: env!("CARGO_PKG_VERSION"),
            record_schema: RECORD_SCHEMA,
        },
    )?)
}

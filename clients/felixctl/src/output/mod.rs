//! Prints results and records, as tables for people or as versioned JSON for programs.

mod columns;
mod escape;
mod format;
mod listing;
mod readable;
mod record;
mod report;
mod style;
mod table;

pub use columns::Columns;
pub(crate) use columns::row;
pub use escape::{escape, escape_json, escape_line};
pub use format::{BadFormat, Format, write_for_people};
pub use listing::Listing;
pub(crate) use readable::{show_bytes, show_ms};
pub use record::{RECORD_SCHEMA, ReadRecord, json_text};
pub(crate) use report::optional_field;
pub use report::{Field, Report};
pub use style::Style;

use std::io::{self, IsTerminal as _, Write};

use clap::ValueEnum;

/// How results are printed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub enum Shape {
    /// Aligned columns for people.
    #[default]
    Table,
    /// A table with every column, also on a terminal.
    Wide,
    /// One JSON document with a versioned schema; records are one document per line.
    Json,
    /// One JSON object per line, each with its schema.
    Ndjson,
    /// Only the names, one per line.
    Name,
}

/// A command's standard output and its format.
#[derive(Clone, Copy, Debug)]
pub struct Output {
    /// How results are printed.
    pub shape: Shape,
    /// Whether the output is a terminal, so that raw bytes must be escaped.
    pub terminal: bool,
    /// Whether to use colours.
    pub style: Style,
}

impl Output {
    /// Output in this shape to the real standard output.
    #[must_use]
    pub fn to_stdout(shape: Shape, no_color: bool) -> Self {
        let terminal = io::stdout().is_terminal();
        let size = console::Term::stdout()
            .size_checked()
            .filter(|_| terminal && shape != Shape::Wide);
        let width = size.map(|(_, columns)| usize::from(columns));
        Self {
            shape,
            terminal,
            style: Style::new(terminal && !no_color).within(width),
        }
    }

    /// Whether results are printed as JSON. If so, errors should be JSON too.
    #[must_use]
    pub fn is_json(&self) -> bool {
        matches!(self.shape, Shape::Json | Shape::Ndjson)
    }

    /// Whether the output is the default table on a terminal.
    #[must_use]
    pub fn is_brief(&self) -> bool {
        self.terminal && self.shape == Shape::Table
    }

    /// Prints a report in the chosen shape.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn report(&self, report: &Report) -> io::Result<()> {
        Listing::of(*self, report.clone()).finish()
    }

    /// Prints one row.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn one(&self, schema: &'static str, row: &impl Columns) -> io::Result<()> {
        self.report(&Report::of(schema, row))
    }

    /// Prints a list of rows.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn list<T: Columns>(
        &self,
        schema: &'static str,
        rows: impl IntoIterator<Item = T>,
    ) -> io::Result<()> {
        self.report(&Report::list(schema, T::FIELDS, rows))
    }

    /// Prints a sentence for people. Prints nothing for JSON or `-o name`.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn say(&self, text: &str) -> io::Result<()> {
        if self.is_json() || self.shape == Shape::Name {
            return Ok(());
        }
        self.text(&format!("{text}\n"))
    }

    /// Warns on standard error; with JSON output, as an object with the field `warning`.
    pub fn warn(&self, text: &str) {
        if self.is_json() {
            let warning = serde_json::Value::from_iter([("warning", text)]);
            to_stderr(&escape_json(&warning.to_string()));
        } else {
            self.note(&format!("warning: {text}"));
        }
    }

    /// Prints a progress note on standard error. Silent with JSON output.
    pub fn note(&self, text: &str) {
        if !self.is_json() {
            to_stderr(&escape_line(text.as_bytes()));
        }
    }

    /// Warns that a list stopped at its limit.
    pub fn warn_of_more(&self, shown: u64) {
        self.warn(&format!(
            "{} shown; use --limit for more",
            indicatif::HumanCount(shown)
        ));
    }

    /// Formats a name for `-o name`. On a terminal the name is escaped. In a pipe it is printed exactly, unless it has
    /// a line break, which would make it look like two names.
    #[must_use]
    pub fn name(&self, name: &str) -> String {
        if !self.terminal {
            if !name.contains('\n') {
                return name.to_owned();
            }
            self.warn("a name with a line break is printed escaped; -o ndjson prints it exactly");
        }
        escape_line(name.as_bytes())
    }

    /// Prints text as it is.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn text(&self, text: &str) -> io::Result<()> {
        let text = if self.is_json() {
            escape_json(text)
        } else {
            text.into()
        };
        let mut out = io::stdout().lock();
        match out.write_all(text.as_bytes()).and_then(|()| out.flush()) {
            // A closed pipe (`| head`) is not an error.
            Err(error) if error.kind() == io::ErrorKind::BrokenPipe => Ok(()),
            written => written,
        }
    }
}

/// A count with its noun: `1 record`, `2 records`.
#[must_use]
pub fn counted(count: u64, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

fn to_stderr(line: &str) {
    // A closed standard error must not stop the work.
    let _ = writeln!(io::stderr(), "{line}");
}

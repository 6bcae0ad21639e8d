//! Prints a list page by page, so that a long list starts to appear at once and takes little memory.

use std::io;

use serde::Serialize;

use super::table::Table;
use super::{Field, Output, Report, Shape};

/// A list that is being printed. Only `-o json` waits for the end of the list.
#[derive(Debug)]
pub struct Listing {
    output: Output,
    unprinted: Report,
    table: Table,
}

impl Listing {
    /// Starts a list; nothing is printed yet.
    #[must_use]
    pub fn new(output: Output, schema: &'static str, fields: &[Field]) -> Self {
        Self::of(output, Report::list::<()>(schema, fields, []))
    }

    pub(super) fn of(output: Output, mut unprinted: Report) -> Self {
        if output.terminal && matches!(output.shape, Shape::Table | Shape::Wide) {
            unprinted.make_readable(output.shape);
        }
        Self {
            output,
            unprinted,
            table: Table::default(),
        }
    }

    /// Adds a page.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn push<T: Serialize>(&mut self, items: impl IntoIterator<Item = T>) -> io::Result<()> {
        self.unprinted.extend(items);
        if self.output.shape == Shape::Json || self.unprinted.rows.is_empty() {
            return Ok(());
        }
        self.print()
    }

    /// Ends the list.
    ///
    /// # Errors
    /// When standard output cannot be written.
    pub fn finish(mut self) -> io::Result<()> {
        self.print()?;
        if self.table.is_cut {
            self.output
                .note("The table was cut to fit the terminal; -o wide shows everything.");
        }
        Ok(())
    }

    fn print(&mut self) -> io::Result<()> {
        let report = &self.unprinted;
        let text = match self.output.shape {
            Shape::Table | Shape::Wide => report.page(&mut self.table, self.output.style),
            Shape::Json => report.json(),
            Shape::Ndjson => report.ndjson(),
            Shape::Name => report
                .names()
                .map(|name| self.output.name(&name) + "\n")
                .collect(),
        };
        self.unprinted.rows.clear();
        self.output.text(&text)
    }
}

//! A result with named fields. A piped table and the JSON have the same fields; a terminal gets a shorter table.

use serde::Serialize;
use serde_json::{Map, Value};

use super::table::Table;
use super::{Columns, Shape, Style, readable};

/// A column: its JSON field, and how to format it for a table.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// The field's name in JSON. In capitals, it is the column's heading.
    pub name: &'static str,
    /// Formats a value for a table.
    pub show: fn(&Value) -> String,
    heading: &'static str,
    is_plain: bool,
    is_wide: bool,
    is_optional: bool,
}

/// Declares a column for a field that its row leaves out when it is empty. The compiler checks that the field exists.
macro_rules! optional_field {
    ($row:ident.$name:ident) => {
        $crate::output::optional_field!($row.$name, plain)
    };
    ($row:ident.$name:ident, $constructor:ident $(($show:expr))?) => {{
        let _ = std::mem::offset_of!($row, $name);
        $crate::output::Field::$constructor(stringify!($name) $(, $show)?).optional()
    }};
}
pub(crate) use optional_field;

impl Field {
    /// A field shown as it is.
    #[must_use]
    pub const fn plain(name: &'static str) -> Self {
        Self {
            is_plain: true,
            ..Self::shown(name, show_plain)
        }
    }

    /// A field with a custom formatter.
    #[must_use]
    pub const fn shown(name: &'static str, show: fn(&Value) -> String) -> Self {
        Self {
            name,
            show,
            heading: name,
            is_plain: false,
            is_wide: false,
            is_optional: false,
        }
    }

    /// Gives the field a custom formatter.
    #[must_use]
    pub const fn format(self, show: fn(&Value) -> String) -> Self {
        Self {
            show,
            is_plain: false,
            ..self
        }
    }

    /// Leaves the column out of a list on a terminal, unless `-o wide` is given.
    #[must_use]
    pub const fn wide(self) -> Self {
        Self {
            is_wide: true,
            ..self
        }
    }

    /// Lets a row leave the field out. Use it through [`optional_field`], which checks the name.
    pub(crate) const fn optional(self) -> Self {
        Self {
            is_optional: true,
            ..self
        }
    }
}

/// A list of items or a single item, with a versioned schema name. The version rises when a field is removed or
/// changes its meaning, but not when one is added.
#[derive(Clone, Debug)]
pub struct Report {
    schema: &'static str,
    fields: Vec<Field>,
    pub(super) rows: Vec<Map<String, Value>>,
    one: bool,
}

impl Report {
    /// A report of several items. Each must serialise to an object that has all of `fields`; its other fields are left
    /// out. A missing field becomes `null` in a release build.
    ///
    /// # Panics
    /// In a debug build, when an item lacks a field. So any test of a command finds a misspelt column.
    #[must_use]
    pub fn list<T: Serialize>(
        schema: &'static str,
        fields: &[Field],
        items: impl IntoIterator<Item = T>,
    ) -> Self {
        let rows = items.into_iter().map(|item| row(fields, &item)).collect();
        Self {
            schema,
            fields: fields.to_vec(),
            rows,
            one: false,
        }
    }

    /// A report of one item.
    #[must_use]
    pub fn one<T: Serialize>(schema: &'static str, fields: &[Field], item: &T) -> Self {
        Self {
            schema,
            fields: fields.to_vec(),
            rows: vec![row(fields, item)],
            one: true,
        }
    }

    /// A report of one row, with all its columns.
    #[must_use]
    pub fn of<T: Columns>(schema: &'static str, row: &T) -> Self {
        Self::one(schema, T::FIELDS, row)
    }

    /// Renders a list as aligned columns with headings, and a single item as one field per line.
    #[must_use]
    pub fn table(&self, style: Style) -> String {
        self.page(&mut Table::default(), style)
    }

    /// Prepares the report for a terminal: drops some columns, and moves units from the headings into the cells.
    pub(super) fn make_readable(&mut self, shape: Shape) {
        self.fields
            .retain(|field| !field.is_wide || self.one || shape == Shape::Wide);
        for field in &mut self.fields {
            let (heading, show) = readable::column(field.name);
            field.heading = heading;
            field.show = show.filter(|_| field.is_plain).unwrap_or(field.show);
        }
    }

    pub(super) fn extend<T: Serialize>(&mut self, items: impl IntoIterator<Item = T>) {
        self.rows
            .extend(items.into_iter().map(|item| row(&self.fields, &item)));
    }

    pub(super) fn page(&self, table: &mut Table, style: Style) -> String {
        if self.one {
            self.sheet(style)
        } else {
            self.columns(table, style)
        }
    }

    /// Renders rows of an open-ended list, without headings or alignment.
    #[must_use]
    pub fn row(&self, style: Style) -> String {
        let mut text = String::new();
        for row in &self.rows {
            let cells: Vec<String> = self.fields.iter().map(|field| cell(field, row)).collect();
            let (first, rest) = cells
                .split_first()
                .map_or(("", Vec::new()), |(first, rest)| {
                    (first.as_str(), rest.to_vec())
                });
            text.push_str(&format!("{}  {}\n", style.dim(first), rest.join("  ")));
        }
        text
    }

    fn sheet(&self, style: Style) -> String {
        let width = self
            .fields
            .iter()
            .map(|field| field.heading.len())
            .max()
            .unwrap_or_default();
        let mut text = String::new();
        for row in &self.rows {
            for field in &self.fields {
                let name = format!("{:<width$}", field.heading.replace('_', " "));
                text.push_str(&format!("{}  {}\n", style.dim(&name), cell(field, row)));
            }
        }
        text
    }

    fn columns(&self, table: &mut Table, style: Style) -> String {
        let head: Vec<String> = self
            .fields
            .iter()
            .map(|field| field.heading.to_uppercase().replace('_', " "))
            .collect();
        let body: Vec<Vec<String>> = self
            .rows
            .iter()
            .map(|row| self.fields.iter().map(|field| cell(field, row)).collect())
            .collect();
        table.page(&head, &body, style)
    }

    /// One JSON document: `{schema, items: […]}` for a list, `{schema, …fields}` for one thing.
    #[must_use]
    pub fn json(&self) -> String {
        let mut document = Map::new();
        document.insert("schema".into(), self.schema.into());
        if self.one {
            for row in &self.rows {
                document.extend(row.clone());
            }
        } else {
            let items = self.rows.iter().cloned().map(Value::Object);
            document.insert("items".into(), items.collect());
        }
        // Maps with text keys always serialise.
        let text = serde_json::to_string_pretty(&Value::Object(document)).unwrap_or_default();
        format!("{text}\n")
    }

    /// One object per line, each with its schema.
    #[must_use]
    pub fn ndjson(&self) -> String {
        let mut text = String::new();
        for row in &self.rows {
            let mut object = Map::new();
            object.insert("schema".into(), self.schema.into());
            object.extend(row.clone());
            text.push_str(&format!("{}\n", Value::Object(object)));
        }
        text
    }

    /// The first field of each row, not escaped.
    pub(super) fn names(&self) -> impl Iterator<Item = String> {
        self.rows.iter().filter_map(|row| {
            let first = self.fields.first()?;
            Some((first.show)(row.get(first.name)?))
        })
    }
}

fn row<T: Serialize>(fields: &[Field], item: &T) -> Map<String, Value> {
    let object = match serde_json::to_value(item) {
        Ok(Value::Object(object)) => object,
        _ => Map::new(),
    };
    fields
        .iter()
        .map(|field| {
            let value = object.get(field.name);
            debug_assert!(
                value.is_some() || field.is_optional,
                "the row has no field {}",
                field.name
            );
            (field.name.to_owned(), value.cloned().unwrap_or_default())
        })
        .collect()
}

fn cell(field: &Field, row: &Map<String, Value>) -> String {
    super::escape_line((field.show)(row.get(field.name).unwrap_or(&Value::Null)).as_bytes())
}

fn show_plain(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::Bool(true) => "yes".into(),
        Value::Bool(false) => "no".into(),
        Value::String(text) if text.is_empty() => "-".into(),
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(show_plain).collect::<Vec<_>>().join(","),
        Value::Number(_) | Value::Object(_) => value.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    fn report() -> Report {
        const FIELDS: &[Field] = &[
            Field::plain("stream"),
            Field::plain("shards"),
            Field::plain("durable").optional(),
            Field::shown("retention_bytes", readable::show_bytes).optional(),
        ];
        Report::list(
            "felixctl.test/1",
            FIELDS,
            [
                json!({"stream": "orders", "shards": 4, "durable": true, "other": 1}),
                json!({"stream": "x\u{1b}", "shards": 1, "retention_bytes": 1 << 30}),
            ],
        )
    }

    #[test]
    fn a_list_is_a_table_for_people() {
        insta::assert_snapshot!(report().table(Style::new(false)), @r"
        STREAM  SHARDS  DURABLE  RETENTION BYTES
        orders  4       yes      -
        x\x1b   1       -        1GiB
        ");
    }

    #[test]
    fn json_has_exactly_the_fields_of_the_table() {
        let document: Value = serde_json::from_str(&report().json()).expect("json");
        assert_eq!(document["schema"], "felixctl.test/1");
        assert_eq!(
            document["items"][0],
            json!({"stream": "orders", "shards": 4, "durable": true, "retention_bytes": null})
        );
        assert_eq!(document["items"][1]["retention_bytes"], 1 << 30);
    }

    #[test]
    fn each_line_of_ndjson_names_its_schema() {
        let text = report().ndjson();
        let lines: Vec<Value> = text
            .lines()
            .map(|line| serde_json::from_str(line).expect("json"))
            .collect();
        assert_eq!(lines.len(), 2);
        assert!(lines.iter().all(|line| line["schema"] == "felixctl.test/1"));
    }

    #[test]
    #[cfg(debug_assertions)]
    #[should_panic(expected = "the row has no field shrads")]
    fn a_misspelt_column_is_not_an_empty_cell() {
        let report = Report::one(
            "felixctl.test/1",
            &[Field::plain("shrads")],
            &json!({"shards": 4}),
        );
        assert!(report.rows.is_empty());
    }

    #[test]
    fn names_are_the_first_field_alone() {
        assert_eq!(report().names().collect::<Vec<_>>(), ["orders", "x\x1b"]);
    }

    #[test]
    fn a_single_item_is_shown_one_field_per_line() {
        const FIELDS: &[Field] = &[
            Field::plain("stream"),
            Field::plain("retention_bytes").optional(),
        ];
        let one = Report::one("felixctl.test/1", FIELDS, &json!({"stream": "orders"}));
        insta::assert_snapshot!(one.table(Style::new(false)), @r"
        stream           orders
        retention bytes  -
        ");
        assert_eq!(
            serde_json::from_str::<Value>(&one.json()).expect("json"),
            json!({"schema": "felixctl.test/1", "stream": "orders", "retention_bytes": null})
        );
    }
}

//! Declares a row and its columns together, so that they cannot differ.

use serde::Serialize;

use super::Field;

/// A row whose fields are the columns of its report. `row!` implements it.
pub trait Columns: Serialize {
    /// The columns, in the order of the table.
    const FIELDS: &'static [Field];

    /// The columns of a shorter view of the row.
    ///
    /// # Panics
    /// In a debug build, when a name is misspelt.
    #[must_use]
    fn without(names: &[&str]) -> Vec<Field> {
        let mut fields = Self::FIELDS.to_vec();
        fields.retain(|field| !names.contains(&field.name));
        debug_assert_eq!(fields.len() + names.len(), Self::FIELDS.len(), "{names:?}");
        fields
    }
}

/// Declares a struct that implements [`Columns`]. Methods of [`Field`] may follow a field's type, as in
/// `size_bytes: u64 => format(show_bytes).wide()`.
macro_rules! row {
    (
        $(#[$doc:meta])*
        $visibility:vis struct $row:ident $(<$life:lifetime>)? {
            $(
                $(#[$field_doc:meta])*
                $name:ident: $kind:ty $(=> $($method:ident($($argument:expr)?)).+)?
            ),* $(,)?
        }
    ) => {
        $(#[$doc])*
        #[derive(serde::Serialize)]
        $visibility struct $row $(<$life>)? {
            $($(#[$field_doc])* $name: $kind,)*
        }

        impl $(<$life>)? $crate::output::Columns for $row $(<$life>)? {
            const FIELDS: &'static [$crate::output::Field] = &[$(
                $crate::output::Field::plain(stringify!($name)) $($(.$method($($argument)?))+)?
            ),*];
        }
    };
}
pub(crate) use row;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::{Report, Shape, Style, show_bytes};

    row! {
        struct Row<'a> {
            stream: &'a str,
            size_bytes: u64 => format(show_bytes).wide(),
            durable: Option<bool>,
        }
    }

    const ORDERS: Row<'_> = Row {
        stream: "orders",
        size_bytes: 1 << 30,
        durable: None,
    };

    #[test]
    fn the_columns_follow_the_declaration_of_the_row() {
        let mut report = Report::list("felixctl.test/1", Row::FIELDS, [ORDERS]);
        insta::assert_snapshot!(report.table(Style::new(false)), @r"
        STREAM  SIZE BYTES  DURABLE
        orders  1GiB        -
        ");
        report.make_readable(Shape::Table);
        assert!(!report.table(Style::new(false)).contains("SIZE"));
    }

    #[test]
    fn a_shorter_view_leaves_its_fields_out_of_the_json_too() {
        let report = Report::one("t/1", &Row::without(&["size_bytes"]), &ORDERS);
        assert_eq!(
            report.ndjson().trim_end(),
            r#"{"durable":null,"schema":"t/1","stream":"orders"}"#
        );
    }
}

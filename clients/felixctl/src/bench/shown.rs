//! Formats the figures of a measurement for a table.

use serde::Deserialize as _;
use serde_json::Value;

use super::Machine;

/// A number rounded to one decimal place.
pub(super) fn rounded(value: &Value) -> String {
    value
        .as_f64()
        .map_or_else(|| "-".into(), |number| format!("{number:.1}"))
}

/// A large number, with spaces as thousands separators.
pub(super) fn thousands(value: &Value) -> String {
    let Some(number) = value.as_f64() else {
        return "-".into();
    };
    let digits = format!("{number:.0}");
    let mut shown = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index).is_multiple_of(3) {
            shown.push(' ');
        }
        shown.push(digit);
    }
    shown
}

/// The machine, in one line.
pub(super) fn machine(value: &Value) -> String {
    Machine::deserialize(value).map_or_else(|_| "-".into(), |it| it.line())
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    #[test]
    fn large_numbers_are_readable() {
        assert_eq!(thousands(&json!(1_234_567.4)), "1 234 567");
        assert_eq!(thousands(&json!(999)), "999");
        assert_eq!(thousands(&json!(1000)), "1 000");
        assert_eq!(thousands(&Value::Null), "-");
    }
}

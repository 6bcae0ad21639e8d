//! Suggests corrections for a misspelt name.

const MATCHES_MAX: usize = 3;
/// The largest edit distance that counts as a match. The cap lets us skip names whose length differs by more.
const EDITS_MAX: usize = 3;

/// Returns up to three names that are closest to what was typed, best first.
///
/// Up to a third of the letters, and at most three, may be swapped, missing, added or wrong. Case is ignored. If at
/// least three bytes were typed, a name that begins with them also matches.
#[must_use]
pub fn close_matches<'a>(typed: &str, names: impl IntoIterator<Item = &'a str>) -> Vec<String> {
    let typed = typed.to_lowercase();
    let edits = |name: &str| {
        let name = name.to_lowercase();
        if typed.len() >= 3 && name.starts_with(&typed) {
            return Some(name.len() - typed.len());
        }
        let allowed = typed.len().max(name.len()).div_ceil(3).min(EDITS_MAX);
        (name.len().abs_diff(typed.len()) <= allowed)
            .then(|| strsim::osa_distance(&typed, &name))
            .filter(|edits| *edits <= allowed)
    };
    let near = names.into_iter();
    let mut near: Vec<_> = near.filter_map(|name| Some((edits(name)?, name))).collect();
    near.sort_unstable();
    near.dedup();
    let best = near.into_iter().take(MATCHES_MAX);
    best.map(|(_, name)| name.to_owned()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelt_name_finds_the_right_one_first() {
        let names = ["orders", "orders-archive", "payments", "odors"];
        assert_eq!(
            close_matches("ordrs", names).first().map(String::as_str),
            Some("orders")
        );
        assert_eq!(
            close_matches("oredrs", names).first().map(String::as_str),
            Some("orders")
        );
        assert_eq!(
            close_matches("ORDERS", names).first().map(String::as_str),
            Some("orders")
        );
        assert_eq!(close_matches("payment", names), ["payments"]);
    }

    #[test]
    fn a_name_far_from_all_others_has_no_match() {
        assert!(close_matches("telemetry", ["orders", "payments"]).is_empty());
        assert!(close_matches("x", ["orders"]).is_empty());
        assert!(close_matches("orders", []).is_empty());
    }

    #[test]
    fn the_beginning_of_a_long_name_is_a_match() {
        assert_eq!(
            close_matches("ord", ["orders-of-the-day"]),
            ["orders-of-the-day"]
        );
    }

    #[test]
    fn at_most_three_matches_are_shown() {
        let names = ["order1", "order2", "order3", "order4", "order5"];
        assert_eq!(close_matches("order", names).len(), 3);
    }
}

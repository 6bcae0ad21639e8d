//! Removes from a listing the names that `object_store` cannot represent, such as `a//b`.
//!
//! Felix never writes such a name, but other tools do, and one of them would fail the whole listing. Consoles
//! make a folder by writing an object named `folder/`. That would be listed as `folder`, which no deletion removes.

use object_store::path::Path;

/// The elements that list one object or folder, each with the element that holds its name.
const ENTRIES: [(&str, &str); 4] = [
    ("Contents", "Key"),
    ("CommonPrefixes", "Prefix"),
    ("Blob", "Name"),
    ("BlobPrefix", "Name"),
];

pub(super) fn without_odd_names(listing: &str) -> String {
    let remove = |text: String, (entry, name)| without(&text, entry, name);
    ENTRIES.into_iter().fold(listing.to_owned(), remove)
}

fn without(listing: &str, entry: &str, name: &str) -> String {
    let [open, close] = [format!("<{entry}>"), format!("</{entry}>")];
    let is_object = !entry.contains("Prefix");
    let [open_name, close_name] = [format!("<{name}>"), format!("</{name}>")];
    let is_odd = |entry: &str| {
        let name = entry.split_once(&open_name);
        let name = name.and_then(|(_, rest)| rest.split_once(&close_name));
        let name = name.and_then(|(name, _)| quick_xml::escape::unescape(name).ok());
        name.is_none_or(|name| Path::parse(&name).is_err() || (is_object && name.ends_with('/')))
    };
    let mut kept = String::with_capacity(listing.len());
    for part in listing.split_inclusive(&close) {
        kept += match part.rsplit_once(&open) {
            Some((before, entry)) if is_odd(entry) => before,
            Some(_) | None => part,
        };
    }
    kept
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_entries_with_odd_names_are_removed() {
        let listing = |keys: &[&str]| {
            let entries = keys
                .iter()
                .map(|it| format!("<Contents><Key>{it}</Key></Contents>"));
            format!("<List><Prefix/>{}</List>", String::from_iter(entries))
        };
        let all = listing(&["a//b", "a/b", "a/../b", "a&amp;b", "a/", "a&#x1;"]);
        assert_eq!(without_odd_names(&all), listing(&["a/b", "a&amp;b"]));
        let folder = "<CommonPrefixes><Prefix>a/</Prefix></CommonPrefixes>";
        assert_eq!(without_odd_names(folder), folder);
    }
}

//! Reads the text files that configure a client.

use std::fs::File;
use std::io::Read;
use std::path::Path;

/// The size limit for a configuration file. It matches `felixctl`'s limit for its contexts file.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Reads UTF-8, or UTF-16 with a byte-order mark.
pub(crate) fn read(path: &Path) -> Result<String, String> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes))
        .map_err(|error| match felix_model::looks_like_secret(path) {
            true => {
                "a file's name is needed, but a key or the file's contents were given".to_owned()
            }
            false => format!("{} cannot be read: {error}", path.display()),
        })?;
    let utf16 = |unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = bytes.as_chunks::<2>().0.iter().copied().map(unit).collect();
        String::from_utf16(&units).ok()
    };
    let text = match bytes.as_slice() {
        all if all.len() as u64 > FILE_BYTES_MAX => None,
        [0xff, 0xfe, ..] => utf16(u16::from_le_bytes),
        [0xfe, 0xff, ..] => utf16(u16::from_be_bytes),
        all => String::from_utf8(all.to_vec()).ok(),
    };
    text.map(|text| text.trim_start_matches('\u{feff}').replace("\r\n", "\n"))
        .ok_or_else(|| format!("{} is not a text file of at most 4 MiB", path.display()))
}

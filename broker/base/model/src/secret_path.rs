//! Recognises a secret that was given in place of its file's name, so that no message repeats it.

use std::path::Path;

/// The length from which a name of random characters counts as a secret.
const RANDOM_CHARS_MIN: usize = 32;

/// The length of an encryption key. Tokens are longer.
const KEY_CHARS: usize = 64;

/// Formats a path for a message, unless it looks like a secret.
pub fn show_path(path: &Path) -> String {
    match looks_like_secret(path) {
        true => "(hidden: a file's name is needed, but this looks like a secret)".to_owned(),
        false => path.display().to_string(),
    }
}

/// Whether a path ends in a key, a token or a URL with a login. A short password looks like any file name.
pub fn looks_like_secret(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let text = text.trim();
    let name = text.rsplit(['/', ' ']).next().unwrap_or_default();
    let is_hex = name.bytes().take_while(u8::is_ascii_hexdigit).count() >= RANDOM_CHARS_MIN;
    let is_random = name.len() >= RANDOM_CHARS_MIN
        && !name.contains('.')
        && name.contains(char::is_uppercase)
        && name.contains(char::is_numeric);
    let is_base64 = text.len() >= RANDOM_CHARS_MIN && text.ends_with('=');
    let is_jwt = name.starts_with("eyJ");
    let has_login = text.contains("://") && text.contains(['@', '?']);
    let has_marker = ["fsk_", "-----BEGIN", "\n"]
        .iter()
        .any(|it| text.contains(it));
    is_hex || is_random || is_base64 || is_jwt || has_login || has_marker
}

/// Whether the whole path is a key or a token. This is stricter than [`looks_like_secret`], so that a caller can refuse
/// the path: a real file may be named after a hash.
pub fn is_secret(path: &Path) -> bool {
    let text = path.to_string_lossy();
    let is_hex = text.bytes().all(|it| it.is_ascii_hexdigit());
    let is_token = !text.contains('/') && (text.starts_with("fsk_") || text.starts_with("eyJ"));
    text.starts_with("-----BEGIN")
        || (text.contains("://") && text.contains('@'))
        || (text.len() >= KEY_CHARS && (is_hex || is_token))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_in_place_of_a_path_is_hidden() {
        for secret in [
            "0123456789abcdef0123456789abcdef",
            "0123456789abcdef0123456789abcdef-1.secret",
            "Zm9vYmFyZm9vYmFyZm9vYmFyZm9vYmFy",
            "Zm9vYmFyZm9vYmFy/m9vYmFyZm9vYmE=",
            "Bearer eyJhbGc.e30.c2ln",
            "postgres://felix:sesame@db/felix",
            "fsk_tenant.id.secret",
            "-----BEGIN PRIVATE KEY----- a/b",
            "one\ntwo",
        ] {
            for directory in ["", "/etc/felix"] {
                let shown = show_path(&Path::new(directory).join(secret));
                assert!(shown.starts_with("(hidden"), "{shown}");
            }
        }
    }

    #[test]
    fn a_file_that_is_named_after_a_hash_is_no_secret() {
        let hash = "a1".repeat(32);
        assert!(is_secret(Path::new(&hash)));
        for path in [
            format!("{hash}.json"),
            format!("~/{hash}"),
            format!("./{hash}"),
            "fsk_billing.key".into(),
        ] {
            assert!(!is_secret(Path::new(&path)), "{path}");
        }
    }

    #[test]
    fn an_ordinary_path_is_shown() {
        for path in [
            "key",
            "/etc/felix/history.key",
            "/run/0123456789abcdef0123456789abcdef/token",
        ] {
            assert_eq!(show_path(Path::new(path)), path);
        }
    }
}

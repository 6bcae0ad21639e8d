//! Validates the `return_to` parameter, to prevent open redirects. The value must be a path on this origin that no
//! browser could interpret as another host.

use axum::http::StatusCode;
use axum::http::request::Parts;
use axum::response::Response;

use super::{answer, field};

/// The longest accepted path, in bytes.
const PATH_BYTES_MAX: usize = 2_048;

/// Reads a request's `return_to`, which defaults to `/`.
///
/// # Errors
/// When it is not a path on this site.
pub(super) fn of(request: &Parts) -> Result<String, Response> {
    let back = field(request, "return_to")?.unwrap_or_else(|| "/".into());
    path(&back).map(str::to_owned).ok_or_else(|| {
        let message = "`return_to` must be a path on this site, like /board/7\n";
        answer(StatusCode::BAD_REQUEST, message)
    })
}

/// Returns `text` if it is a safe path.
fn path(text: &str) -> Option<&str> {
    let is_plain = |byte: u8| byte.is_ascii_graphic() && byte != b'\\';
    // Browsers treat `//host` as a URL of another host, and some do the same with `/\host`.
    let is_own = text.starts_with('/') && !text.starts_with("//");
    // Returning to `/auth/` would start the sign-in again.
    let is_here = text.starts_with("/auth/");
    (is_own && !is_here && text.len() <= PATH_BYTES_MAX && text.bytes().all(is_plain))
        .then_some(text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn return_to_must_be_a_path_on_this_origin() {
        for good in [
            "/",
            "/board/7?at=3#x",
            "/console/",
            "/a//b",
            "/%2F%2Fevil.example",
        ] {
            assert_eq!(path(good), Some(good));
        }
        for bad in [
            "",
            "board",
            "//evil.example",
            "///evil.example",
            "/\\evil.example",
            "/a\\..\\b",
            "\\\\evil.example",
            "https://evil.example",
            "javascript:alert(1)",
            "/\tx",
            "/\r\nSet-Cookie: a=b",
            "/\u{e9}",
            "/ x",
            "/auth/login",
        ] {
            assert_eq!(path(bad), None, "{bad:?}");
        }
        assert_eq!(path(&format!("/{}", "a".repeat(PATH_BYTES_MAX))), None);
    }
}

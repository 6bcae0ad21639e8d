//! Reads and writes the cookies for a login in progress, a sign-in, and a sign-out at the provider.
//!
//! All have the `__Host-` prefix, so no other host can set or receive them. They are also `Secure`.
//! Browsers accept a `Secure` cookie over http only on loopback, so sign-in from another machine needs https.

use axum::http::HeaderMap;
use axum::http::header::COOKIE;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;

use crate::identity::Secret;

/// The cookie that identifies a signed-in session.
pub(super) const SESSION: &str = "__Host-felix_session";
/// The cookie that ties logins in progress to the browser that started them.
pub(super) const LOGIN: &str = "__Host-felix_login";
/// The cookie that ties a sign-out in progress to the browser that started it.
pub(super) const LOGOUT: &str = "__Host-felix_logout";
/// The cookie that marks a browser whose user has signed out, until the next sign-in. The browser's session cookie then
/// counts for nothing. A page may set this cookie itself, which signs the user out even without a network.
pub(super) const SIGNED_OUT: &str = "__Host-felix_signed_out";

/// The length of 256 bits in base64url.
const TEXT_LENGTH: usize = 43;
/// The most bytes of cookies that are read.
const COOKIES_BYTES_MAX: usize = 16 * 1024;

/// Returns 256 random bits in base64url.
pub(super) fn random() -> Result<Secret, getrandom::Error> {
    let mut bytes = [0; 32];
    getrandom::fill(&mut bytes)?;
    Ok(Secret::new(URL_SAFE_NO_PAD.encode(bytes)))
}

/// Reads one of the gateway's cookies, if it is well formed. A cookie that appears twice is ignored, because the
/// gateway sets only one, and cannot tell which value is its own.
pub(super) fn read(headers: &HeaderMap, name: &str) -> Option<Secret> {
    let mut left = COOKIES_BYTES_MAX;
    let mut found = None;
    for header in headers.get_all(COOKIE) {
        left = left.checked_sub(header.len())?;
        for pair in header.to_str().ok()?.split(';') {
            let Some((key, value)) = pair.trim().split_once('=') else {
                continue;
            };
            if key == name && found.replace(value.to_owned()).is_some() {
                return None;
            }
        }
    }
    found.filter(|value| is_well_formed(value)).map(Secret::new)
}

/// Whether the request has the cookie [`SIGNED_OUT`], with any value.
pub(super) fn is_signed_out(headers: &HeaderMap) -> bool {
    let lines = headers.get_all(COOKIE).iter();
    let mut pairs = lines
        .filter_map(|line| line.to_str().ok())
        .flat_map(|line| line.split(';'));
    pairs.any(|pair| {
        pair.trim()
            .split_once('=')
            .is_some_and(|(name, _)| name == SIGNED_OUT)
    })
}

/// The `Set-Cookie` value that stores a cookie for `max_age_s` seconds.
pub(super) fn set(name: &str, value: &Secret, max_age_s: u64) -> String {
    let value = value.reveal();
    format!("{name}={value}; Path=/; Max-Age={max_age_s}; Secure; HttpOnly; SameSite=Lax")
}

/// The `Set-Cookie` value that removes a cookie.
pub(super) fn clear(name: &str) -> String {
    format!("{name}=; Path=/; Max-Age=0; Secure; HttpOnly; SameSite=Lax")
}

pub(super) fn is_well_formed(text: &str) -> bool {
    text.len() == TEXT_LENGTH
        && text
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || byte == b'-' || byte == b'_')
}

#[cfg(test)]
mod tests {
    use axum::http::HeaderValue;

    use super::*;

    fn headers(cookies: &[&str]) -> HeaderMap {
        let mut headers = HeaderMap::new();
        for cookie in cookies {
            headers.append(COOKIE, HeaderValue::from_str(cookie).unwrap());
        }
        headers
    }

    #[test]
    fn a_cookie_is_read_back_as_it_was_set() {
        let value = random().unwrap();
        let set = set(SESSION, &value, 60);
        for word in [
            "__Host-",
            "; Path=/",
            "; Secure",
            "; HttpOnly",
            "; SameSite=Lax",
        ] {
            assert!(set.contains(word), "{set}");
        }
        assert!(!set.contains("Domain"), "{set}");
        let pair = set.split(';').next().unwrap();
        let found = read(&headers(&[&format!("a=b; {pair}; c=d")]), SESSION).unwrap();
        assert_eq!(found.reveal(), value.reveal());
        assert_ne!(random().unwrap().reveal(), value.reveal());
    }

    #[test]
    fn a_malformed_or_repeated_cookie_is_ignored() {
        let good = "A".repeat(TEXT_LENGTH);
        let cookie = |value: &str| format!("{SESSION}={value}");
        for bad in [
            cookie(""),
            cookie(&good[1..]),
            cookie(&format!("{}%", &good[1..])),
            format!("felix_session={good}"),
            // A cookie that appears twice is ignored, because the gateway cannot have set both.
            format!("{}; {}", cookie(&good), cookie(&good)),
        ] {
            assert!(read(&headers(&[&bad]), SESSION).is_none(), "{bad}");
        }
        let long = format!("x={}", "y".repeat(COOKIES_BYTES_MAX));
        assert!(read(&headers(&[&long, &cookie(&good)]), SESSION).is_none());
        assert!(read(&headers(&[&cookie(&good)]), SESSION).is_some());
    }
}

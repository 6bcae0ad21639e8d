//! Adds security headers to every response.

use axum::extract::Request;
use axum::http::header::{self, HeaderName, HeaderValue};
use axum::middleware::Next;
use axum::response::Response;

use crate::config::Config;

const OPENER: HeaderName = HeaderName::from_static("cross-origin-opener-policy");
const RESOURCE: HeaderName = HeaderName::from_static("cross-origin-resource-policy");
const PERMISSIONS: HeaderName = HeaderName::from_static("permissions-policy");

/// Builds the content security policy. Pages may load only from the gateway, may connect only to it and the
/// provider, and may not be framed.
pub(crate) fn policy(config: &Config) -> Option<HeaderValue> {
    let mut connect = "'self'".to_owned();
    let origins = [
        Some(config.oidc_issuer.as_str()),
        config.public_url.as_deref(),
    ];
    for origin in origins.into_iter().flatten().filter_map(origin_of) {
        connect.push(' ');
        connect.push_str(&origin);
        // Some browsers do not let 'self' match a WebSocket to the same origin, so list that URL too.
        if config.public_url.as_deref().and_then(origin_of).as_ref() == Some(&origin) {
            connect.push_str(&format!(" {}", origin.replacen("http", "ws", 1)));
        }
    }
    let text = format!(
        "default-src 'self'; connect-src {connect}; img-src 'self' data: blob:; frame-ancestors 'none'; \
         base-uri 'none'; object-src 'none'; form-action 'self'; require-trusted-types-for 'script'"
    );
    HeaderValue::from_str(&text).ok()
}

/// Returns a URL's `scheme://host[:port]`, or `None` if that is not safe to put in a policy.
fn origin_of(url: &str) -> Option<String> {
    let (scheme, rest) = url.split_once("://")?;
    let host = rest.split(['/', '?', '#']).next()?;
    let plain = |byte: u8| byte.is_ascii_alphanumeric() || b".-:[]".contains(&byte);
    let fits = matches!(scheme, "http" | "https") && !host.is_empty() && host.bytes().all(plain);
    fits.then(|| format!("{scheme}://{host}"))
}

/// Adds each security header that the response does not already have.
pub(crate) async fn protect(policy: Option<HeaderValue>, request: Request, next: Next) -> Response {
    let mut response = next.run(request).await;
    let headers = response.headers_mut();
    if let Some(policy) = policy {
        headers
            .entry(header::CONTENT_SECURITY_POLICY)
            .or_insert(policy);
    }
    let fixed = [
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::X_FRAME_OPTIONS, "DENY"),
        (header::REFERRER_POLICY, "no-referrer"),
        (OPENER, "same-origin"),
        (RESOURCE, "same-origin"),
        (PERMISSIONS, "camera=(), microphone=(), geolocation=()"),
    ];
    for (name, value) in fixed {
        headers
            .entry(name)
            .or_insert(HeaderValue::from_static(value));
    }
    response
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_may_connect_only_to_the_gateway_and_the_provider() {
        let config = Config {
            oidc_issuer: "https://login.example/realms/a".into(),
            public_url: Some("https://app.example".into()),
            ..Config::default()
        };
        let policy = policy(&config).unwrap();
        let policy = policy.to_str().unwrap();
        let connect =
            "connect-src 'self' https://login.example https://app.example wss://app.example;";
        assert!(policy.contains(connect), "{policy}");
        assert!(policy.contains("frame-ancestors 'none'"));
        assert!(!policy.contains("unsafe"));
    }

    #[test]
    fn an_invalid_origin_never_enters_the_policy() {
        assert_eq!(origin_of("https://a; script-src *"), None);
        assert_eq!(origin_of("javascript:alert(1)"), None);
        assert_eq!(origin_of("http://[::1]:9/x").unwrap(), "http://[::1]:9");
    }
}

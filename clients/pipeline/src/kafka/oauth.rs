//! Gets OAUTHBEARER tokens for librdkafka, from a file or by the client credentials grant (RFC 6749, section 4.4).

use std::path::{Path, PathBuf};
use std::time::Duration;

use rdkafka::client::OAuthToken;
use reqwest::Url;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::connect::read_secret;
use crate::failure::{Failure, Outcome};
use crate::http;
use crate::limits::{FILE_BYTES_MAX, LOGIN_TIMEOUT};

/// The lifetime of a token from a file. librdkafka renews a token after 80 % of its lifetime, so the file is read every
/// four seconds.
const FILE_LIFETIME: Duration = Duration::from_secs(5);
/// The token lifetime to assume if the endpoint does not give one.
const DEFAULT_LIFETIME_SECONDS: u64 = 60;
const LIFETIME_SECONDS_MAX: u64 = 86_400;
/// The error codes of RFC 6749, section 5.2. Only these are shown from an error response, because other text could
/// contain the client's secret.
const ERRORS: [&str; 6] = [
    "invalid_request",
    "invalid_client",
    "invalid_grant",
    "unauthorized_client",
    "unsupported_grant_type",
    "invalid_scope",
];

/// The source of tokens. librdkafka stores it as `sasl.oauthbearer.config` and passes it to the callback.
#[derive(Serialize, Deserialize)]
pub(super) enum TokenSource {
    File(PathBuf),
    Endpoint(Endpoint),
}

#[derive(Serialize, Deserialize)]
pub(super) struct Endpoint {
    pub(super) url: String,
    pub(super) client_id: String,
    pub(super) secret_file: PathBuf,
    pub(super) scope: Option<String>,
}

/// Lets a `ClientContext` log in with OAUTHBEARER. Tokens are renewed only while its client is polled. The optional
/// argument names a method to call before each renewal.
macro_rules! token_callback {
    ($($first:ident)?) => {
        const ENABLE_REFRESH_OAUTH_TOKEN: bool = true;

        fn generate_oauth_token(
            &self,
            source: Option<&str>,
        ) -> Result<rdkafka::client::OAuthToken, Box<dyn std::error::Error>> {
            $(self.$first();)?
            Ok($crate::kafka::oauth::token(source)?)
        }
    };
}
pub(super) use token_callback;

/// Gets a token. `source` is a [`TokenSource`] as JSON. This call blocks.
pub(super) fn token(source: Option<&str>) -> Outcome<OAuthToken> {
    let source = serde_json::from_str(source.unwrap_or_default())
        .map_err(|_| no_token("`sasl` has neither `token_file` nor `token_url`"))?;
    let (token, lifetime) = match source {
        TokenSource::File(path) => (read_secret(&path)?.trim().to_owned(), FILE_LIFETIME),
        TokenSource::Endpoint(endpoint) => endpoint.request_blocking()?,
    };
    if token.is_empty() || !token.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(no_token(
            "the token is empty or has spaces or special characters; give only the token, without `Bearer`",
        ));
    }
    Ok(OAuthToken {
        token,
        // This name is only a placeholder, because brokers take the principal from the token.
        principal_name: "felix-pipeline".to_owned(),
        lifetime_ms: crate::now_ms() + lifetime.as_secs().cast_signed() * 1000,
    })
}

/// Checks that `token_url` is safe to use: the client's secret must not cross a network unencrypted.
pub(super) fn check_url(url: &str) -> Result<(), String> {
    let url = Url::parse(url).map_err(|error| format!("`token_url` is not a URL: {error}"))?;
    if !url.username().is_empty() || url.password().is_some() {
        Err("`token_url` may not hold a login; use `client_id` and `client_secret_file`".to_owned())
    } else if http::is_confidential(&url) {
        Ok(())
    } else {
        Err("`token_url` must begin with https://, unless it is on loopback".to_owned())
    }
}

impl Endpoint {
    /// Requests a token on a separate thread, because the callback may run inside or outside an async runtime.
    fn request_blocking(self) -> Outcome<(String, Duration)> {
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread()
                .enable_all()
                .build();
            runtime.map_err(no_token)?.block_on(self.request())
        });
        thread
            .join()
            .map_err(|_| no_token("the request for a token was aborted"))?
    }

    async fn request(&self) -> Outcome<(String, Duration)> {
        let client = http::client()
            .redirect(reqwest::redirect::Policy::none())
            .timeout(LOGIN_TIMEOUT)
            .build();
        let mut form = "grant_type=client_credentials".to_owned();
        if let Some(scope) = &self.scope {
            form = format!("{form}&scope={}", form_encoded(scope));
        }
        let secret = form_encoded(&read_secret(&self.secret_file)?);
        let request = client
            .map_err(unreachable)?
            .post(&self.url)
            .basic_auth(form_encoded(&self.client_id), Some(secret))
            .header("content-type", "application/x-www-form-urlencoded")
            .header("accept", "application/json")
            .body(form);
        let mut answer = request.send().await.map_err(unreachable)?;
        let body = http::body(&mut answer, FILE_BYTES_MAX).await;
        let body = body.map_err(unreachable)?;
        let body: Value = serde_json::from_slice(&body).unwrap_or_default();
        if !answer.status().is_success() {
            return Err(refusal(answer.status(), &body, &self.secret_file));
        }
        let token = body.get("access_token").and_then(Value::as_str);
        let token =
            token.ok_or_else(|| no_token("the answer has no `access_token`; check `token_url`"))?;
        // Some providers send the number as text.
        let seconds = body
            .get("expires_in")
            .and_then(|seconds| seconds.as_u64().or_else(|| seconds.as_str()?.parse().ok()))
            .unwrap_or(DEFAULT_LIFETIME_SECONDS);
        let lifetime = Duration::from_secs(seconds.clamp(1, LIFETIME_SECONDS_MAX));
        Ok((token.to_owned(), lifetime))
    }
}

fn refusal(status: reqwest::StatusCode, body: &Value, secret_file: &Path) -> Failure {
    let error = body.get("error").and_then(Value::as_str);
    let error = error.filter(|error| ERRORS.contains(error));
    let error = error.map(|error| format!(", {error}")).unwrap_or_default();
    no_token(format!(
        "the token endpoint answered {status}{error}; check `token_url`, `client_id`, `scope` and {}",
        secret_file.display()
    ))
}

fn unreachable(error: reqwest::Error) -> Failure {
    let error = error.without_url();
    let cause = http::root_cause(&error);
    no_token(format!(
        "the token endpoint did not answer: {cause}; check `token_url`"
    ))
}

fn no_token(why: impl std::fmt::Display) -> Failure {
    Failure::unavailable("no_token", why)
}

/// Form-encodes text. RFC 6749 also requires this for the credentials in the `Authorization` header.
fn form_encoded(text: &str) -> String {
    let encode = |byte: u8| {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) {
            char::from(byte).to_string()
        } else {
            format!("%{byte:02X}")
        }
    };
    text.bytes().map(encode).collect()
}

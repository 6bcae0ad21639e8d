//! Validates requests to the authorization endpoint.
//!
//! If the client or the redirect address is invalid, the browser shows an error page and is not redirected. Any
//! other error is sent to the client's redirect address (OpenID Connect Core 3.1.2.6).

use reqwest::Url;
use serde::Deserialize;

use super::CLIENT_ID;
use super::users::User;

/// The longest parameter value, in bytes. It is generous because `state` may hold a return address.
const VALUE_BYTES_MAX: usize = 2048;
/// The loopback host names.
pub(super) const HOSTS: [&str; 3] = ["127.0.0.1", "localhost", "[::1]"];
/// The length of a SHA-256 hash in base64url.
const CHALLENGE_CHARS: usize = 43;

/// The raw request parameters. Other OpenID Connect parameters are optional and not supported.
#[derive(Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(super) struct AuthorizeParams {
    pub(super) response_type: Option<String>,
    pub(super) client_id: Option<String>,
    pub(super) redirect_uri: Option<String>,
    pub(super) scope: Option<String>,
    pub(super) state: Option<String>,
    pub(super) nonce: Option<String>,
    pub(super) code_challenge: Option<String>,
    pub(super) code_challenge_method: Option<String>,
    pub(super) prompt: Option<String>,
    pub(super) login_hint: Option<String>,
    pub(super) response_mode: Option<String>,
    pub(super) request: Option<String>,
    pub(super) request_uri: Option<String>,
    /// The user that was picked on the page.
    pub(super) person: Option<String>,
    /// The name that was typed on the page.
    pub(super) name: Option<String>,
}

/// An error that is shown on a page, because redirecting the browser is not safe.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum InvalidRequest {
    /// The client id is unknown.
    #[error("unknown client; use `{CLIENT_ID}`")]
    Client,
    /// The redirect address is not on this machine.
    #[error(
        "the redirect address must be an http address on this machine: http://127.0.0.1:PORT/…"
    )]
    Redirect,
    /// A parameter is too long.
    #[error("`{0}` is longer than {VALUE_BYTES_MAX} bytes")]
    TooLong(&'static str),
}

/// An error that is sent to the client in place of a code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Denied {
    #[error("only the code flow is supported")]
    ResponseType,
    #[error("only `response_mode=query` is supported")]
    ResponseMode,
    #[error(
        "PKCE is required: `code_challenge` of 43 characters with `code_challenge_method=S256`"
    )]
    NoChallenge,
    #[error("the scope `openid` is required")]
    NoOpenId,
    #[error("`request` is not supported")]
    RequestObject,
    #[error("`request_uri` is not supported")]
    RequestUri,
    #[error("`prompt=none` cannot be combined with other values")]
    Prompt,
    #[error("no user is signed in; `prompt=none` needs a user's name in `login_hint`")]
    LoginRequired,
    #[error("the name is not valid")]
    InvalidName,
    #[error("the user cancelled")]
    Cancelled,
}

impl Denied {
    /// The error code, as defined in RFC 6749 section 4.1.2.1 and OpenID Connect Core 3.1.2.6.
    pub(super) const fn code(self) -> &'static str {
        match self {
            Self::ResponseType => "unsupported_response_type",
            Self::ResponseMode | Self::NoChallenge | Self::Prompt => "invalid_request",
            Self::NoOpenId => "invalid_scope",
            Self::RequestObject => "request_not_supported",
            Self::RequestUri => "request_uri_not_supported",
            Self::LoginRequired | Self::InvalidName => "login_required",
            Self::Cancelled => "access_denied",
        }
    }
}

/// A request with a valid client id and a loopback redirect address.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// The redirect address as the client sent it. The token request must repeat it byte for byte.
    pub(super) redirect_uri: String,
    redirect: Url,
    pub(super) state: Option<String>,
}

/// A request that may be granted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Grantable {
    pub(super) redirect_uri: String,
    pub(super) nonce: Option<String>,
    pub(super) scope: String,
    pub(super) challenge: String,
}

/// Whether the request already names the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Choice {
    /// Sign this user in without showing a page.
    Made(User),
    /// Show the sign-in page.
    Open,
}

impl AuthorizeParams {
    /// Validates the client id and the redirect address.
    pub(super) fn request(&self) -> Result<Request, InvalidRequest> {
        for (name, value) in self.named() {
            if value.is_some_and(|value| value.len() > VALUE_BYTES_MAX) {
                return Err(InvalidRequest::TooLong(name));
            }
        }
        if self.client_id.as_deref() != Some(CLIENT_ID) {
            return Err(InvalidRequest::Client);
        }
        let redirect_uri = self.redirect_uri.as_deref().unwrap_or_default();
        let redirect = loopback(redirect_uri).ok_or(InvalidRequest::Redirect)?;
        Ok(Request {
            redirect_uri: redirect_uri.to_owned(),
            redirect,
            state: self.state.clone(),
        })
    }

    /// Validates the remaining parameters, except those that name the user.
    pub(super) fn grantable(&self, request: &Request) -> Result<Grantable, Denied> {
        if self.request.is_some() {
            return Err(Denied::RequestObject);
        }
        if self.request_uri.is_some() {
            return Err(Denied::RequestUri);
        }
        if self.response_type.as_deref() != Some("code") {
            return Err(Denied::ResponseType);
        }
        if self
            .response_mode
            .as_deref()
            .is_some_and(|mode| mode != "query")
        {
            return Err(Denied::ResponseMode);
        }
        let scope = self.scope.as_deref().unwrap_or_default();
        if !scope.split(' ').any(|one| one == "openid") {
            return Err(Denied::NoOpenId);
        }
        let challenge = self.code_challenge.as_deref().unwrap_or_default();
        let is_s256 = self.code_challenge_method.as_deref() == Some("S256");
        if !is_s256 || challenge.len() != CHALLENGE_CHARS || !challenge.bytes().all(is_base64url) {
            return Err(Denied::NoChallenge);
        }
        Ok(Grantable {
            redirect_uri: request.redirect_uri.clone(),
            nonce: self.nonce.clone(),
            scope: scope.to_owned(),
            challenge: challenge.to_owned(),
        })
    }

    /// Decides whether to show the sign-in page.
    pub(super) fn choice(&self) -> Result<Choice, Denied> {
        let prompts: Vec<&str> = self
            .prompt
            .iter()
            .flat_map(|text| text.split(' '))
            .collect();
        if !prompts.contains(&"none") {
            return Ok(Choice::Open);
        }
        if prompts.len() > 1 {
            return Err(Denied::Prompt);
        }
        let hint = self.login_hint.as_deref().ok_or(Denied::LoginRequired)?;
        let person = User::named(hint).map_err(|_| Denied::LoginRequired)?;
        Ok(Choice::Made(person))
    }

    /// Returns the user chosen on the sign-in page, either with a button or by typing a name.
    pub(super) fn chosen(&self) -> Result<User, Denied> {
        match self.person.as_deref() {
            Some("") => Err(Denied::Cancelled),
            Some(person) => User::named(person).map_err(|_| Denied::InvalidName),
            None => User::named(self.name.as_deref().unwrap_or_default())
                .map_err(|_| Denied::InvalidName),
        }
    }

    /// The parameters that the page's form sends back unchanged.
    pub(super) fn carried(&self) -> impl Iterator<Item = (&'static str, &str)> {
        let on_page = ["prompt", "login_hint", "person", "name"];
        self.named()
            .into_iter()
            .filter(move |(name, _)| !on_page.contains(name))
            .filter_map(|(name, value)| Some((name, value?)))
    }

    fn named(&self) -> [(&'static str, Option<&str>); 15] {
        [
            ("response_type", self.response_type.as_deref()),
            ("client_id", self.client_id.as_deref()),
            ("redirect_uri", self.redirect_uri.as_deref()),
            ("scope", self.scope.as_deref()),
            ("state", self.state.as_deref()),
            ("nonce", self.nonce.as_deref()),
            ("code_challenge", self.code_challenge.as_deref()),
            (
                "code_challenge_method",
                self.code_challenge_method.as_deref(),
            ),
            ("prompt", self.prompt.as_deref()),
            ("login_hint", self.login_hint.as_deref()),
            ("response_mode", self.response_mode.as_deref()),
            ("request", self.request.as_deref()),
            ("request_uri", self.request_uri.as_deref()),
            ("person", self.person.as_deref()),
            ("name", self.name.as_deref()),
        ]
    }
}

impl Request {
    /// The redirect URL that delivers a code.
    pub(super) fn granted(&self, issuer: &str, code: &str) -> Url {
        self.answer(issuer, &[("code", code)])
    }

    /// The redirect URL that delivers an error.
    pub(super) fn denied(&self, issuer: &str, denied: Denied) -> Url {
        let said = denied.to_string();
        self.answer(
            issuer,
            &[("error", denied.code()), ("error_description", &said)],
        )
    }

    fn answer(&self, issuer: &str, fields: &[(&str, &str)]) -> Url {
        let mut url = self.redirect.clone();
        {
            let mut query = url.query_pairs_mut();
            query.extend_pairs(fields);
            if let Some(state) = &self.state {
                query.append_pair("state", state);
            }
            query.append_pair("iss", issuer);
        }
        url
    }
}

/// Parses a loopback `http` URL. Any port is allowed (RFC 8252 section 7.3).
pub(super) fn loopback(text: &str) -> Option<Url> {
    if text.len() > VALUE_BYTES_MAX {
        return None;
    }
    let url: Url = text.parse().ok()?;
    let host = url.host_str().is_some_and(|host| HOSTS.contains(&host));
    let plain = url.username().is_empty() && url.password().is_none() && url.fragment().is_none();
    // The token request is later compared with the raw text. So check the host in the raw text too, and not only in the
    // normalised URL.
    let as_written = HOSTS.iter().any(|host| {
        let rest = text
            .strip_prefix("http://")
            .and_then(|rest| rest.strip_prefix(host));
        rest.is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '/']))
    });
    (url.scheme() == "http" && host && plain && as_written).then_some(url)
}

const fn is_base64url(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'_')
}

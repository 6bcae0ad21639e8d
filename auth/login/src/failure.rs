//! Why a sign-in failed, in text that is safe for a page, a terminal and a log.

use openidconnect::{ErrorResponse, RequestTokenError};

/// How many characters of a provider's error text are kept.
const TEXT_CHARS_MAX: usize = 200;

/// Why the provider gave no tokens.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProviderFailed {
    /// The provider did not answer, or is temporarily unavailable. Show the cause only in logs and terminals, never to
    /// a browser.
    #[error("the provider cannot be reached at the moment")]
    Unreachable(String),
    /// The provider refused the request. The text begins with its error code.
    #[error("the provider refused: {0}")]
    Refused(String),
    /// The provider's answer failed a check.
    #[error("the provider's answer is not accepted: {0}")]
    Invalid(String),
    /// The provider's answer is too large or is not OpenID Connect.
    #[error("the provider's answer cannot be read: {0}")]
    Malformed(&'static str),
    /// The user did not enter the device code in time.
    #[error("the code expired before the sign-in was completed")]
    Expired,
}

impl ProviderFailed {
    /// Builds a refusal from the provider's `error` and `error_description` fields.
    #[must_use]
    pub fn refused(error: &str, description: Option<&str>) -> Self {
        Self::Refused(match description.filter(|text| !text.is_empty()) {
            Some(description) => printable(&format!("{error}: {description}")),
            None => printable(error),
        })
    }

    pub(crate) fn invalid(why: impl std::fmt::Display) -> Self {
        Self::Invalid(printable(&format!("{why}")))
    }
}

/// The error for an answer that cannot be parsed. It omits the parser's own error, which may quote a token.
pub(crate) const NOT_OIDC: ProviderFailed = ProviderFailed::Malformed("it is not OpenID Connect");

impl<T: ErrorResponse + 'static> From<RequestTokenError<Self, T>> for ProviderFailed {
    fn from(failed: RequestTokenError<Self, T>) -> Self {
        match failed {
            RequestTokenError::ServerResponse(refusal) => Self::refused(&refusal.to_string(), None),
            RequestTokenError::Request(failed) => failed,
            RequestTokenError::Parse(..) | RequestTokenError::Other(_) => NOT_OIDC,
        }
    }
}

fn printable(text: &str) -> String {
    let safe = |c: char| c.is_ascii_alphanumeric() || "_-.,:()/".contains(c);
    let chars = text.chars().take(TEXT_CHARS_MAX);
    chars.map(|c| if safe(c) { c } else { ' ' }).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_providers_text_cannot_write_on_a_terminal_or_a_page() {
        let long = "x".repeat(10_000);
        let shown = ProviderFailed::refused("denied\u{1b}[2J<b>", Some(&long)).to_string();
        assert!(
            !shown.contains(['\u{1b}', '<']) && shown.len() < 300,
            "{shown}"
        );
    }
}

//! Keeps tokens and secrets out of logs.

use std::fmt;
use std::sync::Arc;

use ring::digest::{SHA256, digest};

/// A token or secret that `Debug` hides.
#[derive(Clone, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
#[serde(transparent)]
pub struct Secret(Arc<str>);

impl Secret {
    pub fn new(text: impl Into<Arc<str>>) -> Self {
        Self(text.into())
    }

    #[must_use]
    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The secret's SHA-256. Use it for comparisons or as a map key, so that the secret itself need not be kept.
    #[must_use]
    pub fn digest(&self) -> [u8; 32] {
        let mut bytes = [0; 32];
        bytes.copy_from_slice(digest(&SHA256, self.0.as_bytes()).as_ref());
        bytes
    }
}

impl From<String> for Secret {
    fn from(text: String) -> Self {
        Self::new(text)
    }
}

impl From<&str> for Secret {
    fn from(text: &str) -> Self {
        Self::new(text)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.write_str("(hidden)")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_secret_serialises_but_is_hidden_from_debug_output() {
        let secret = Secret::from("sesame");
        assert_eq!(
            format!("{secret:?} {:#?}", Some(&secret)).find("sesame"),
            None
        );
        let kept = serde_json::to_string(&secret).expect("json");
        let read: Secret = serde_json::from_str(&kept).expect("json");
        assert_eq!(read.reveal(), "sesame");
    }
}

//! Signs requests as the Standard Webhooks specification describes, so that its libraries can verify them.

use base64::Engine;
use base64::engine::general_purpose::{STANDARD, STANDARD_NO_PAD};
use ring::hmac;

use crate::failure::{Failure, Outcome};

const PREFIX: &str = "whsec_";

/// Parses a secret, which is either `whsec_` followed by base64, or plain text.
pub fn signing_key(secret: &str) -> Outcome<hmac::Key> {
    let bytes = match secret.strip_prefix(PREFIX) {
        Some(encoded) => STANDARD_NO_PAD
            .decode(encoded.trim_end().trim_end_matches('='))
            .ok()
            .filter(|bytes| !bytes.is_empty())
            .ok_or_else(|| {
                Failure::rejected("invalid_secret", "what follows whsec_ must be base64")
            })?,
        None => secret.into(),
    };
    Ok(hmac::Key::new(hmac::HMAC_SHA256, &bytes))
}

/// One of the signatures in the `webhook-signature` header.
pub fn signature(key: &hmac::Key, id: &str, unix_seconds: i64, body: &[u8]) -> String {
    let mut context = hmac::Context::with_key(key);
    context.update(format!("{id}.{unix_seconds}.").as_bytes());
    context.update(body);
    format!("v1,{}", STANDARD.encode(context.sign()))
}

/// The keys of a secret file, one on each line. A file without any `whsec_` line is a single plain secret.
pub(super) fn signing_keys(text: &str, host: &str) -> Outcome<Vec<hmac::Key>> {
    let is_standard = |secret: &&str| secret.starts_with(PREFIX);
    let mut secrets: Vec<&str> = text.lines().filter(|line| !line.is_empty()).collect();
    if !secrets.iter().any(is_standard) {
        secrets = vec![text];
    }
    if !secrets.iter().all(is_standard) {
        tracing::warn!(
            host,
            "a webhook secret does not begin with whsec_, so it signs as plain text and the Standard Webhooks \
             libraries will not verify it; give the receiver whsec_ followed by the base64 of that text"
        );
    }
    secrets.into_iter().map(signing_key).collect()
}

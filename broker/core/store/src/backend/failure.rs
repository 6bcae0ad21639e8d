//! Names the cause of a failed request from its error's type, and from the status and code that the store sent.
//!
//! The rest of an answer is never read or shown, because it can quote the signed request.

use std::error::Error;
use std::sync::Arc;

use crate::error::{ErrorKind, StoreError};

/// A request that cannot be sent with these settings.
#[derive(Debug, thiserror::Error)]
#[error("the endpoint cannot be used")]
pub(super) struct Misconfigured;

/// An answer that is not a success. The connector makes it an error, because `object_store` keeps its own type private.
#[derive(Debug, thiserror::Error)]
#[error("{status}{}{code}", if code.is_empty() { "" } else { " " })]
pub(super) struct Refusal {
    status: u16,
    /// Such as `NoSuchKey`. It is empty if the answer has none.
    code: String,
}

impl Refusal {
    /// Finds the code in Azure's header, or else in the XML of the body.
    pub(super) fn new(status: u16, code_header: Option<&str>, body: &str) -> Self {
        let in_body = || Some(body.split_once("<Code>")?.1.split_once("</Code>")?.0);
        let code = code_header.or_else(in_body).unwrap_or_default().chars();
        let code = code.filter(char::is_ascii_alphanumeric).take(64).collect();
        Self { status, code }
    }

    /// The first refusal inside the answer to a batch, in which Azure deletes blobs.
    pub(super) fn in_batch(body: &str) -> Option<Self> {
        let (_, answer) = body.split_once("HTTP/1.1 ")?;
        let status = answer.get(..3)?.parse().ok().filter(|it| *it >= 300)?;
        let mut headers = answer.lines().filter_map(|line| line.split_once(':'));
        let code = headers.find(|(name, _)| name.eq_ignore_ascii_case(CODE_HEADER));
        Some(Self::new(status, code.map(|(_, code)| code), answer))
    }
}

pub(super) const CODE_HEADER: &str = "x-ms-error-code";

/// Whether an upload may succeed with another checksum. S3 has no code of its own for that.
pub(super) fn may_be_about_checksum(error: &object_store::Error) -> bool {
    let codes = ["InvalidRequest", "InvalidArgument", "NotImplemented"];
    find::<Refusal>(error).is_some_and(|it| codes.contains(&it.code.as_str()))
}

/// The details of a bucket that error messages name.
#[derive(Clone, Debug)]
pub(super) struct Bucket {
    pub(super) name: Arc<str>,
    /// The prefix of the variables that configure it.
    pub(super) settings_prefix: &'static str,
}

impl Bucket {
    /// Explains the failure of a request about `key`.
    pub(super) fn explain(&self, key: &str, error: &(dyn Error + 'static)) -> StoreError {
        use rustls::CertificateError::UnknownIssuer;
        use rustls::Error::{InvalidCertificate, InvalidMessage};
        let prefix = self.settings_prefix;
        if let Some(refusal) = find::<Refusal>(error) {
            return self.explain_refusal(key, refusal);
        }
        if find::<Misconfigured>(error).is_some() {
            return StoreError::invalid(format!(
                "cannot use the store's endpoint; check it, and set {prefix}AWS_ALLOW_HTTP=true if it is http://"
            ));
        }
        StoreError::unavailable(match find::<rustls::Error>(error) {
            Some(InvalidCertificate(UnknownIssuer)) => "its certificate is not trusted; set SSL_CERT_FILE to a file with its CA, for every broker or command that uses the store".to_owned(),
            Some(InvalidMessage(_)) => format!(
                "it does not answer in TLS; check the scheme and port of its endpoint ({prefix}AWS_ENDPOINT)"
            ),
            // The outer causes quote URLs, which may hold a token.
            Some(_) | None => {
                let innermost = causes(error).last().unwrap_or(error);
                innermost.to_string().chars().take(300).collect()
            }
        })
    }

    fn explain_refusal(&self, key: &str, answer: &Refusal) -> StoreError {
        let bucket = &self.name;
        let prefix = self.settings_prefix;
        let check_region =
            format!("check the region and the endpoint ({prefix}AWS_REGION, {prefix}AWS_ENDPOINT)");
        let named = |kind, why: &str| StoreError::new(kind, format!("{why} ({answer})"));
        let denied = |why: &str| named(ErrorKind::Denied, why);
        match (answer.status, answer.code.as_str()) {
            // Any other 404 may come from a proxy, and proves nothing about the object.
            (404, "NoSuchKey" | "BlobNotFound") => StoreError::missing(key),
            (_, "NoSuchBucket" | "ContainerNotFound" | "InvalidBucketName") => named(
                ErrorKind::NoLocation,
                &format!("there is no bucket {bucket}; check its name, or create it"),
            ),
            (_, "InvalidObjectState" | "BlobArchived" | "BlobBeingRehydrated") => named(
                ErrorKind::Archived,
                &format!(
                    "the object {key} is archived; bring it back, and remove the lifecycle rule that archived it"
                ),
            ),
            (
                _,
                "BlobImmutableDueToPolicy"
                | "BlobImmutableDueToLegalHold"
                | "LeaseIdMissing"
                | "SnapshotsPresent"
                | "RetentionPolicyNotMet"
                | "ObjectUnderActiveHold",
            ) => denied(&format!("the object {key} is locked")),
            (_, "InvalidAccessKeyId") => denied("the store does not know the access key; check it"),
            (_, "SignatureDoesNotMatch") => denied("the secret access key is wrong; check it"),
            (_, "ExpiredToken" | "InvalidToken") => {
                denied("the session token is not valid; renew it")
            }
            (_, "RequestTimeTooSkewed") => denied("this machine's clock is wrong; set it"),
            (401 | 403, _) => denied(&format!(
                "the access key is refused; let it read, write, list and delete in the bucket {bucket}"
            )),
            (416, _) => StoreError::damaged(key, "it is shorter than it was"),
            (300..=399, _) => {
                StoreError::invalid(format!("the bucket {bucket} is elsewhere; {check_region}"))
            }
            (_, "InvalidRequest" | "InvalidArgument" | "NotImplemented") => {
                StoreError::invalid(format!(
                    "the store refused a request ({answer}); unset {prefix}AWS_CHECKSUM_ALGORITHM and {prefix}AWS_UNSIGNED_PAYLOAD if you have set them, and {check_region}"
                ))
            }
            (404 | 408 | 409 | 429 | 499.., _)
            | (_, "RequestTimeout" | "IncompleteBody" | "BadDigest") => {
                StoreError::unavailable(format!("it answered {answer}"))
            }
            _ => StoreError::invalid(format!(
                "the store refused a request ({answer}); {check_region}"
            )),
        }
    }
}

fn find<'a, E: Error + 'static>(error: &'a (dyn Error + 'static)) -> Option<&'a E> {
    causes(error).find_map(<dyn Error>::downcast_ref)
}

/// The error and its causes, outermost first. An `io::Error` does not list the error that it wraps as its source.
fn causes<'a>(error: &'a (dyn Error + 'static)) -> impl Iterator<Item = &'a (dyn Error + 'static)> {
    std::iter::successors(Some(error), |&error| {
        match error.downcast_ref::<std::io::Error>() {
            Some(io) => io.get_ref().map(|inner| inner as _),
            None => error.source(),
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn explain(error: impl Error + Send + Sync + 'static) -> StoreError {
        let bucket = Bucket {
            name: "b".into(),
            settings_prefix: "",
        };
        bucket.explain("k", &std::io::Error::other(std::io::Error::other(error)))
    }

    #[test]
    fn a_failure_of_tls_points_to_its_setting() {
        let plain = rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType);
        assert!(explain(plain).to_string().contains("AWS_ENDPOINT"));
        let unknown = rustls::Error::InvalidCertificate(rustls::CertificateError::UnknownIssuer);
        assert!(explain(unknown).to_string().contains("SSL_CERT_FILE"));
    }

    #[test]
    fn the_status_and_the_code_decide_and_the_message_does_not() {
        for (status, code, kind) in [
            (404, "NoSuchKey", ErrorKind::Missing),
            (404, "", ErrorKind::Unavailable),
            (404, "NoSuchBucket", ErrorKind::NoLocation),
            (403, "SignatureDoesNotMatch", ErrorKind::Denied),
            (403, "InvalidObjectState", ErrorKind::Archived),
            (409, "BlobArchived", ErrorKind::Archived),
            (409, "BlobImmutableDueToPolicy", ErrorKind::Denied),
            (301, "PermanentRedirect", ErrorKind::Invalid),
            (400, "RequestTimeout", ErrorKind::Unavailable),
            (400, "InvalidArgument", ErrorKind::Invalid),
            (503, "SlowDown", ErrorKind::Unavailable),
        ] {
            let body = format!("<Code>{code}</Code><Message>NoSuchKey t0ken</Message>");
            let error = explain(Refusal::new(status, None, &body));
            assert_eq!(error.kind(), kind, "{status} {code}");
            assert!(!error.to_string().contains("t0ken"));
        }
    }

    #[test]
    fn a_refusal_is_found_inside_a_batch() {
        let batch =
            |answer: &str| Refusal::in_batch(&format!("--b\r\n\r\nHTTP/1.1 {answer}\r\n--b--"));
        let missing = batch("404 No blob\r\nx-ms-error-code: BlobNotFound\r\n").unwrap();
        assert_eq!(explain(missing).kind(), ErrorKind::Missing);
        assert!(batch("202 Accepted\r\n").is_none());
    }
}

//! Binds tokens to the client's certificate.

use felix_auth::{CertificateNames, Principal};
use felix_wire::error::{Code, Failure};

/// Checks that the client's certificate, if there is one, names the token's principal or its actor.
pub(crate) fn check(
    names: Option<&CertificateNames>,
    principal: &Principal,
) -> Result<(), Failure> {
    let Some(names) = names else {
        return Ok(());
    };
    let named = [Some(&*principal.subject), principal.actor.as_deref()];
    if named.into_iter().flatten().any(|id| names.speak_for(id)) {
        return Ok(());
    }
    Err(Failure::new(
        Code::Unauthenticated,
        "the certificate of this connection names neither the token's principal nor its actor",
    )
    .with_reason("token_not_of_certificate"))
}

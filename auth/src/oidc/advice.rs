//! Names the setting to change when an identity provider refuses a sign-in.

/// Pairs of text to look for in a refusal, and the advice to give. The first match wins, so a vendor's own wording is
/// listed before the standard error code that accompanies it.
const ADVICE: &[(&str, &str)] = &[
    (
        "AADSTS7000218",
        "in Entra ID, turn on \"Allow public client flows\" under Authentication, or give a client secret",
    ),
    (
        "AADSTS9002327",
        "in Entra ID, move the redirect URI from \"Single-page application\" to the \"Web\" or \"Mobile and desktop\" platform",
    ),
    (
        "AADSTS901002",
        "Entra ID takes no --audience; use --scope 'openid api://ID/.default' --exchange access-token",
    ),
    (
        "not assigned to the client",
        "in Okta, add the user or a group under the application's Assignments",
    ),
    (
        "Policy evaluation failed",
        "in Okta, add a rule for this client under the authorization server's Access Policies",
    ),
    (
        "Service not found",
        "in Auth0, create an API whose Identifier is this audience",
    ),
    (
        "Invalid client type",
        "in Google, --device needs a client of the type \"TVs and Limited Input devices\"",
    ),
    (
        "client_secret is missing",
        "this provider needs the client secret even with PKCE; give --client-secret-file to felixctl, or oidc_client_secret_file to the gateway",
    ),
    (
        "Invalid client credentials",
        "in Keycloak, turn off \"Client authentication\", or give the secret from the client's Credentials tab",
    ),
    (
        "invalid_client",
        "check the client id; register a public (native) client, or give its client secret",
    ),
    (
        "unexpected issuer URI",
        "give the issuer exactly as the provider spells it: Auth0's ends in a slash, and Entra ID's has the tenant's id, not `common`",
    ),
    ("unauthorized_client", GRANT),
    ("unsupported_grant_type", GRANT),
    (
        "invalid_scope",
        "allow this client the scopes at the provider, or change --scope (felixctl) or oidc_scopes (gateway)",
    ),
];

const GRANT: &str =
    "allow this client the authorization code grant, or the device grant for --device";

/// Advice for a refusal, given the provider's error code and description.
#[must_use]
pub fn advice(refusal: &str) -> Option<&'static str> {
    let found = ADVICE.iter().find(|(text, _)| refusal.contains(text));
    found.map(|(_, advice)| *advice)
}

/// Whether a refusal, which begins with its error code, means that the user has to sign in again.
#[must_use]
pub fn needs_sign_in(refusal: &str) -> bool {
    [
        "invalid_grant",
        "interaction_required",
        "login_required",
        "consent_required",
    ]
    .iter()
    .any(|code| refusal.starts_with(code))
}

//! Follows each section of the providers guide against a stand-in, and makes each provider's usual mistakes.

use super::files::write;
use super::node::Node;
use super::shell::Finished;
use super::sign_in::login;
use super::stand_in::{self, API, AUTH0_ROLES, Vendor};

#[tokio::test(flavor = "multi_thread")]
async fn keycloak_signs_in_with_groups_and_a_confidential_client_is_explained() {
    let tenant = Tenant::trusting(Vendor::Keycloak, "").await;
    tenant
        .login("unready")
        .await
        .says(4, &["\"Client authentication\""]);
    tenant.signs_in("felixctl").await;
    tenant.signs_in("felixctl --device").await;
}

#[tokio::test(flavor = "multi_thread")]
async fn entra_id_signs_in_by_object_id_and_each_refusal_names_its_setting() {
    let tenant = Tenant::trusting(Vendor::Entra, "--subject-claim oid --audience crowded").await;
    for (flags, advice) in [
        ("unready --device", "Allow public client flows"),
        ("mfa", "sign in again"),
        ("crowded", "app roles"),
        ("felixctl --audience api://felix", "takes no --audience"),
        (
            "felixctl --scope openid\tapi://felix/.default --exchange access-token",
            "requestedAccessTokenVersion",
        ),
    ] {
        tenant.login(flags).await.says(4, &[advice]);
    }
    tenant
        .signs_in("felixctl --redirect http://localhost")
        .await;
}

#[tokio::test(flavor = "multi_thread")]
async fn okta_signs_in_with_the_groups_scope_and_an_unassigned_user_is_explained() {
    let tenant = Tenant::trusting(Vendor::Okta, "").await;
    tenant.login("unready").await.says(4, &["Assignments"]);
    tenant.login("felixctl").await.says(4, &["no role"]);
    let flags = "felixctl --scope openid\tgroups --client-secret-file secret";
    tenant.signs_in(flags).await;
    tenant.signs_in(&format!("{flags} --device")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn auth0_signs_in_with_a_namespaced_claim_and_a_wrong_issuer_or_audience_is_explained() {
    let flags = format!("--groups-claim {AUTH0_ROLES} --audience {API}");
    let tenant = Tenant::trusting(Vendor::Auth0, &flags).await;
    let bare = tenant.issuer.trim_end_matches('/');
    let line = format!("login --device --client-id felixctl --issuer {bare}");
    tenant.node.sh(&line).says(4, &["ends in a slash"]);
    let unknown = tenant.login("felixctl --audience other").await;
    unknown.says(4, &["create an API"]);
    tenant.signs_in("felixctl").await;
    tenant.signs_in(&format!("felixctl --audience {API}")).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn google_signs_in_with_its_secret_and_a_role_for_the_principal() {
    let tenant = Tenant::trusting(Vendor::Google, "").await;
    tenant
        .login("felixctl")
        .await
        .says(4, &["--client-secret-file"]);
    let flags = "felixctl --client-secret-file secret --scope openid\toffline_access";
    let refused = tenant.login(flags).await;
    let (_, grant) = refused.stderr.rsplit_once("felixctl ").unwrap();
    tenant.node.sh(&grant.replace("ROLE", "role:w")).ok();
    tenant.signs_in(flags).await;
    let device = tenant.login(&format!("{flags} --device")).await;
    device.says(0, &["/activate"]);
}

/// A development node that trusts a mock identity provider, and lets the provider's group `writers` publish.
struct Tenant {
    node: Node,
    issuer: String,
}

impl Tenant {
    async fn trusting(vendor: Vendor, flags: &str) -> Self {
        let (issuer, node) = (stand_in::start(vendor).await, Node::ephemeral());
        write(&node, "secret", "s");
        for line in [
            &format!("idp add {issuer} --audience felixctl {flags}"),
            "rbac policy add role:w stream:dev/default/orders stream.publish",
            &format!("rbac grouping add group:{issuer}#writers role:w"),
        ] {
            node.sh(line).ok();
        }
        Self { node, issuer }
    }

    /// `flags` must start with the client id.
    async fn login(&self, flags: &str) -> Finished {
        let flags = format!("--issuer {} --client-id {flags}", self.issuer);
        match flags.contains("--device") {
            true => self.node.sh(&format!("login {flags}")),
            false => login(&self.node, &flags).await,
        }
    }

    async fn signs_in(&self, flags: &str) {
        self.login(flags).await.says(0, &[]);
        self.node.sh("pub orders x --context dev-login").ok();
        self.node
            .sh("stream create x --context dev-login")
            .says(4, &[]);
    }
}

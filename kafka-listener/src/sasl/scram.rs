//! SASL/SCRAM. The listener relays the messages to the control plane, which holds the credentials and checks the proof.

use bytes::Bytes;
use felix_auth::scram::Mechanism;
use felix_controlplane_client::CallFailed;
use felix_meta::http::{Hidden, ScramChallengeSpec, ScramLoginSpec};
use kafka_protocol::messages::SaslAuthenticateResponse;

use super::{Exchange, SaslOutcome, Step, verdict};
use crate::api::{EncodedResponse, utf8};
use crate::limits::SASL_BYTES_MAX;
use crate::listener::{ListenerContext, now};
use crate::login::Tokens;

/// The same for every cause, so that a failed login does not reveal whether the account exists.
const NOT_ACCEPTED: &str = "the user name or password is wrong, or the account is disabled; outside the oldest tenant, log in as TENANT/NAME";

impl Step {
    /// Answers the client's first message.
    pub(super) async fn challenge(
        &self,
        shared: &ListenerContext,
        mechanism: Mechanism,
        message: &Bytes,
    ) -> EncodedResponse {
        let spec = ScramChallengeSpec {
            mechanism: mechanism.name().to_owned(),
            client_first: utf8(message).to_owned(),
        };
        match shared.control.scram_challenge(&spec).await {
            Ok(challenge) => {
                let body = SaslAuthenticateResponse::default()
                    .with_error_message(None)
                    .with_auth_bytes(challenge.server_first.into());
                let outcome = SaslOutcome {
                    exchange: Exchange::Challenged(mechanism, spec.client_first),
                    login: None,
                };
                self.answer(&body, outcome, false)
            }
            Err(failed) => self.fail(shared, &failed).await,
        }
    }

    /// Answers the client's final message.
    pub(super) async fn check_proof(
        &self,
        shared: &ListenerContext,
        mechanism: Mechanism,
        client_first: String,
        message: &Bytes,
    ) -> EncodedResponse {
        if message.len() > SASL_BYTES_MAX {
            return self.refused(shared, "the SASL message is too long").await;
        }
        let spec = ScramLoginSpec {
            mechanism: mechanism.name().to_owned(),
            client_first,
            client_final: Hidden(utf8(message).to_owned()),
        };
        // The tokens will reflect at least these rules.
        let before = shared.names.catalogue();
        let granted = match shared.control.scram_login_from(&spec, self.peer.ip()).await {
            Ok(granted) => granted,
            Err(failed) => return self.fail(shared, &failed).await,
        };
        let tokens = Tokens {
            broker: granted.broker_token.0.into(),
            control: Some(granted.controlplane_token.0.into()),
        };
        let principal = match verdict::principal(shared, &granted.tenant_id, &tokens.broker).await {
            Ok(principal) => principal,
            Err(failed) => return self.disconnect(&failed.to_string()),
        };
        let tenant = before.tenant(granted.tenant_id.as_str());
        let rules = tenant.map(|it| it.policies.clone()).unwrap_or_default();
        let login = shared.logins.of_scram(
            principal,
            tokens,
            rules,
            &shared.names,
            &shared.upstream,
            now(),
        );
        match self.same_as_before(login) {
            Ok(login) => self.welcome(login, granted.server_final.0.into()),
            Err(refused) => self.refused(shared, &refused.0).await,
        }
    }

    async fn fail(&self, shared: &ListenerContext, failed: &CallFailed) -> EncodedResponse {
        match failed {
            CallFailed::Refused { status: 403, .. } => self.refused(shared, NOT_ACCEPTED).await,
            CallFailed::Refused {
                status: 400,
                message,
                ..
            } => self.refused(shared, message).await,
            CallFailed::Refused { status: 404, .. } => {
                let why = "the control plane is too old for SCRAM; upgrade it";
                self.refused(shared, why).await
            }
            CallFailed::Refused { .. }
            | CallFailed::Unreachable { .. }
            | CallFailed::NoAnswer { .. }
            | CallFailed::Malformed { .. }
            | CallFailed::TokenFile { .. } => self.disconnect(&failed.to_string()),
        }
    }
}

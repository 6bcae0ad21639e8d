//! A fresh token in place of one that runs out: the `reauth` extension.

use felix_wire::error::{Code, Failure};
use felix_wire::extension::{Refused, Renew, Renewed};

use crate::clock::now;
use crate::protocol::authenticate;
use crate::protocol::login::is_same;
use crate::protocol::stream::StreamState;

/// Takes the next token for an identity, and answers.
pub(crate) async fn renew(state: &StreamState, correlation: u64, ask: Renew) {
    let answer = match take(state, ask).await {
        Ok(renewed) => {
            state.conn.shared.metrics.renewals.increment(1);
            renewed.encode(correlation)
        }
        Err(failure) => {
            state.conn.shared.metrics.auth_refused.increment(1);
            Refused::from(failure).encode(correlation)
        }
    };
    state.answers.push(answer);
}

async fn take(state: &StreamState, ask: Renew) -> Result<Renewed, Failure> {
    let conn = &state.conn;
    let gone = || {
        Failure::new(
            Code::NotFound,
            "nothing of this connection is open under this identity",
        )
        .with_reason("identity")
    };
    let login = conn.login(ask.identity).ok_or_else(gone)?;
    let before = login.holder().principal;
    // Of whom it is, only its own principal is told.
    if !is_same(&before, &state.client.principal) {
        return Err(gone());
    }
    let tenant = before.tenant.as_str();
    let digest = authenticate::token_digest(tenant, &ask.token);
    let holder = authenticate::judge(conn, digest, tenant, &ask.token).await?;
    if !is_same(&before, &holder.principal) {
        return Err(Failure::new(
            Code::Unauthenticated,
            "the token is of another principal than what it is to keep open",
        )
        .with_reason("token_other_principal"));
    }
    let registry = &conn.service.logins;
    registry
        .renew(&login, holder, now())
        .map_err(|over| over.failure())?;
    conn.replace(digest, &login);
    // What was revoked while the token was judged has been missed by whoever looked for it.
    if let Some(revoked) = conn.shared.names.revoked(&login.holder()) {
        conn.service.revoke(&login, revoked);
        return Err(crate::protocol::login::Over::Revoked(revoked).failure());
    }
    Ok(Renewed {
        left_ms: login.left_ms(now()),
    })
}

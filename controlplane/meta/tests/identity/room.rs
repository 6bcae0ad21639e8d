//! Tests the limit on a tenant's sessions.

use felix_meta::limits::{
    SESSION_TOKEN_LIFE_MS_MAX, SESSIONS_ENDED_SHARE, SESSIONS_PER_TENANT_MAX,
};
use felix_meta::{Catalogue, Event};

use super::common::{n, open, run, session, state};

/// A time when all tokens of the sessions from `fill` have expired.
const LATER: u64 = 1_000_000 + SESSION_TOKEN_LIFE_MS_MAX;

#[test]
fn a_sign_in_to_a_full_tenant_ends_its_least_recently_refreshed_sessions() {
    let mut state = state();
    fill(&mut state, "t", SESSIONS_PER_TENANT_MAX);
    let event = run(&mut state, &open("t", "new", "somebody", LATER));
    let Event::SessionOpened {
        ended, revocations, ..
    } = event
    else {
        panic!("{event:?}");
    };
    assert_eq!(ended.len(), SESSIONS_PER_TENANT_MAX / SESSIONS_ENDED_SHARE);
    assert!(revocations.is_empty(), "their tokens have all expired");
    let sessions = &state.tenant("t").unwrap().sessions;
    assert!(sessions.get("new").is_some());
    assert!(sessions.get("t0").is_none(), "the oldest session must end");
    let youngest = format!("t{}", SESSIONS_PER_TENANT_MAX - 1);
    assert!(sessions.get(&youngest).is_some());
    assert!(sessions.len() < SESSIONS_PER_TENANT_MAX);
}

/// Opens sessions for `count` principals, each refreshed a little after the previous one.
fn fill(state: &mut Catalogue, tenant: &str, count: usize) {
    for number in 0..count {
        let mut session = session(
            &format!("{tenant}{number}"),
            &format!("p{number}"),
            1 + number as u64,
        );
        session.expires_at_ms = felix_model::TimeMs(u64::MAX);
        state.apply(&Event::SessionOpened {
            tenant_id: n(tenant),
            session,
            principal: None,
            ended: Vec::new(),
            revocations: Vec::new(),
        });
    }
}

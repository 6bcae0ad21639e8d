//! SCRAM credentials and nonces: they survive a snapshot, and nodes never see them.

use felix_meta::identity::ScramCredential;
use felix_meta::{Catalogue, Command};
use felix_model::TimeMs;

use super::common::{n, run, state};

fn set(salt: &str) -> Command {
    Command::SetScram {
        tenant_id: n("t"),
        name: "alice".into(),
        mechanism: "SCRAM-SHA-256".into(),
        credential: Some(ScramCredential {
            salt: salt.into(),
            iterations: 4096,
            stored_key: "stored".into(),
            server_key: "server".into(),
        }),
        now_ms: TimeMs(1),
    }
}

fn log_in(nonce: &str, at: u64) -> Command {
    Command::UseScramNonce {
        tenant_id: n("t"),
        name: "alice".into(),
        nonce: nonce.into(),
        expires_at_ms: TimeMs(at + 30_000),
        now_ms: TimeMs(at),
    }
}

#[test]
fn a_restored_catalogue_has_the_credentials_and_refuses_a_used_nonce() {
    let mut state = state();
    run(&mut state, &set("salt"));
    run(&mut state, &log_in("first", 1));
    let saved = serde_json::to_string(&state).unwrap();
    let mut restored: Catalogue = serde_json::from_str(&saved).unwrap();
    assert_eq!(restored.tenant("t"), state.tenant("t"));
    assert!(restored.decide(&log_in("first", 1)).is_err());
    run(&mut restored, &log_in("second", 1_000_000));
    assert!(
        !serde_json::to_string(&restored)
            .unwrap()
            .contains("\"first\"")
    );
}

#[test]
fn nodes_learn_of_a_new_password_only_that_tokens_are_revoked() {
    let mut state = state();
    let mut node = state.for_nodes();
    for command in [set("old"), log_in("nonce", 1), set("new")] {
        let event = run(&mut state, &command).for_nodes();
        assert!(!serde_json::to_string(&event).unwrap().contains("stored"));
        node.apply(&event);
    }
    assert_eq!(node.tenant("t"), state.for_nodes().tenant("t"));
    assert!(!node.tenant("t").unwrap().revocations.is_empty());
}

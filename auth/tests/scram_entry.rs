//! The function that the `scram` fuzz target calls.

use felix_auth::SigningKey;
use felix_auth::scram::{Challenger, ClientFinal, ClientFirst, Mechanism};
use felix_model::TimeMs;

/// No first and final message, on two lines, cause a panic or log in as an unknown user. A `$` in the final message
/// becomes the server's nonce, so that the input gets past its signature.
pub(crate) fn scram(data: &[u8]) {
    let text = String::from_utf8_lossy(data);
    let (first, last) = text.split_once('\n').unwrap_or_default();
    let Ok(first) = ClientFirst::parse(first) else {
        return;
    };
    let Ok(key) = SigningKey::from_seed([1; 32]) else {
        panic!("the seed is not a key");
    };
    let challenger = Challenger::new(&key);
    let nonce = challenger.nonce(&first, TimeMs(9), [3; 16]);
    let last = last.replace('$', &nonce);
    let Ok(last) = ClientFinal::parse(first, &last) else {
        return;
    };
    let expiry = (last.server_nonce == nonce).then_some(TimeMs(9));
    assert_eq!(challenger.expiry(&last), expiry);
    for mechanism in [Mechanism::Sha256, Mechanism::Sha512] {
        let decoy = challenger.decoy(mechanism, first.user, None);
        assert_eq!(last.verify(mechanism, &decoy), None);
    }
}

#[test]
fn a_login_that_is_cut_off_anywhere_causes_no_panic_and_fits_no_decoy() {
    let login = b"n,,n=user,r=abc\nc=biws,r=abc$,p=AAAAAAAA";
    for length in 0..=login.len() {
        scram(login.split_at(length).0);
    }
}

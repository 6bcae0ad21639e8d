//! Tracks and redeems authorization codes and refresh tokens. The caller supplies the time and the random values.

use std::collections::{BTreeMap, VecDeque};

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest as _, Sha256};

use super::request::Grantable;
use super::users::User;

/// A code's lifetime in seconds. It is short, because a browser redeems a code at once.
const CODE_SECONDS: u64 = 60;
/// How many seconds an unused refresh token stays valid.
const REFRESH_SECONDS: u64 = 30 * 24 * 3600;
/// The maximum number of stored codes. When the limit is reached, a new code replaces the oldest.
const CODES_MAX: usize = 256;
/// The maximum number of refreshable sign-ins. When the limit is reached, a new sign-in replaces the oldest.
const SIGN_INS_MAX: usize = 4096;
/// A code verifier has from 43 to 128 characters (RFC 7636 section 4.1).
const VERIFIER_CHARS: std::ops::RangeInclusive<usize> = 43..=128;

/// Why a code or a refresh token was refused. Every variant maps to the same OAuth error code (RFC 6749 section 5.2).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum NoTokens {
    #[error("the code is unknown, already used, or older than {CODE_SECONDS} s")]
    Code,
    #[error("the redirect address is not the one the code was sent to")]
    Redirect,
    #[error("the code verifier does not match the challenge")]
    Verifier,
    #[error("the refresh token is unknown or already used, or the user signed out")]
    Refresh,
}

/// A sign-in, with the details that go into its ID tokens.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct SignedIn {
    pub(super) person: User,
    pub(super) sign_in: String,
    pub(super) at: u64,
    pub(super) scope: String,
    /// Only the first ID token carries the nonce.
    pub(super) nonce: Option<String>,
}

#[derive(Debug)]
enum CodeState {
    Waiting(Box<Code>),
    /// The code was already used. The string is the id of the sign-in that it started.
    Spent(String),
}

#[derive(Debug)]
struct Code {
    grantable: Grantable,
    signed_in: SignedIn,
    until: u64,
}

#[derive(Debug)]
struct Session {
    signed_in: SignedIn,
    /// The hash of the session's current refresh token. Earlier tokens are invalid.
    digest: [u8; 32],
    until: u64,
}

/// The issued codes and refresh tokens, stored as hashes.
#[derive(Debug, Default)]
pub(super) struct Desk {
    codes: BTreeMap<[u8; 32], CodeState>,
    codes_by_age: VecDeque<[u8; 32]>,
    sign_ins: BTreeMap<String, Session>,
    sign_ins_by_age: VecDeque<String>,
}

impl Desk {
    /// Stores an authorization code that is being sent to a browser. `code` and `sign_in` must be random.
    pub(super) fn give_code(
        &mut self,
        code: &str,
        sign_in: &str,
        person: User,
        grantable: Grantable,
        now: u64,
    ) {
        while self.codes.len() >= CODES_MAX {
            match self.codes_by_age.pop_front() {
                Some(oldest) => self.codes.remove(&oldest),
                None => break,
            };
        }
        let signed_in = SignedIn {
            person,
            sign_in: sign_in.to_owned(),
            at: now,
            scope: grantable.scope.clone(),
            nonce: grantable.nonce.clone(),
        };
        let until = now.saturating_add(CODE_SECONDS);
        let digest = digest(code);
        self.codes_by_age.retain(|one| self.codes.contains_key(one));
        self.codes_by_age.push_back(digest);
        let code = Code {
            grantable,
            signed_in,
            until,
        };
        self.codes
            .insert(digest, CodeState::Waiting(Box::new(code)));
    }

    /// Redeems an authorization code. Even a refused attempt uses the code up. A second attempt suggests that the code
    /// was stolen, so it ends the sign-in that the code started (RFC 6749 section 4.1.2).
    pub(super) fn redeem(
        &mut self,
        code: &str,
        redirect_uri: &str,
        verifier: &str,
        refresh: &str,
        now: u64,
    ) -> Result<SignedIn, NoTokens> {
        let digest = digest(code);
        let held = match self.codes.remove(&digest) {
            Some(CodeState::Waiting(held)) => held,
            Some(CodeState::Spent(sign_in)) => {
                self.end(&sign_in);
                return Err(NoTokens::Code);
            }
            None => return Err(NoTokens::Code),
        };
        let spent = CodeState::Spent(held.signed_in.sign_in.clone());
        self.codes.insert(digest, spent);
        if now >= held.until {
            return Err(NoTokens::Code);
        }
        if held.grantable.redirect_uri != redirect_uri {
            return Err(NoTokens::Redirect);
        }
        if !fits(verifier, &held.grantable.challenge) {
            return Err(NoTokens::Verifier);
        }
        self.begin(held.signed_in.clone(), refresh, now);
        Ok(held.signed_in)
    }

    /// Replaces a refresh token with the next one. Reusing an old token ends the sign-in.
    pub(super) fn refresh(
        &mut self,
        presented: &str,
        next: &str,
        now: u64,
    ) -> Result<SignedIn, NoTokens> {
        let sign_in = presented.split_once('.').map_or("", |(sign_in, _)| sign_in);
        let held = self.sign_ins.get_mut(sign_in).ok_or(NoTokens::Refresh)?;
        if now >= held.until || !same(&held.digest, &digest(presented)) {
            self.end(sign_in);
            return Err(NoTokens::Refresh);
        }
        held.digest = digest(&refresh_token(sign_in, next));
        held.until = now.saturating_add(REFRESH_SECONDS);
        Ok(SignedIn {
            nonce: None,
            ..held.signed_in.clone()
        })
    }

    /// Ends a sign-in, which invalidates its refresh token.
    pub(super) fn end(&mut self, sign_in: &str) {
        self.sign_ins.remove(sign_in);
    }

    fn begin(&mut self, signed_in: SignedIn, refresh: &str, now: u64) {
        while self.sign_ins.len() >= SIGN_INS_MAX {
            match self.sign_ins_by_age.pop_front() {
                Some(oldest) => self.sign_ins.remove(&oldest),
                None => break,
            };
        }
        self.sign_ins_by_age
            .retain(|one| self.sign_ins.contains_key(one));
        let sign_in = signed_in.sign_in.clone();
        let continued = Session {
            digest: digest(&refresh_token(&sign_in, refresh)),
            until: now.saturating_add(REFRESH_SECONDS),
            signed_in,
        };
        self.sign_ins_by_age.push_back(sign_in.clone());
        self.sign_ins.insert(sign_in, continued);
    }
}

/// Formats a refresh token: the sign-in's id, then a secret.
pub(super) fn refresh_token(sign_in: &str, secret: &str) -> String {
    format!("{sign_in}.{secret}")
}

fn fits(verifier: &str, challenge: &str) -> bool {
    let allowed =
        |byte: u8| byte.is_ascii_alphanumeric() || matches!(byte, b'-' | b'.' | b'_' | b'~');
    VERIFIER_CHARS.contains(&verifier.len())
        && verifier.bytes().all(allowed)
        && same(
            URL_SAFE_NO_PAD.encode(digest(verifier)).as_bytes(),
            challenge.as_bytes(),
        )
}

fn digest(text: &str) -> [u8; 32] {
    Sha256::digest(text.as_bytes()).into()
}

/// Compares in constant time.
fn same(one: &[u8], other: &[u8]) -> bool {
    one.len() == other.len()
        && one
            .iter()
            .zip(other)
            .fold(0, |differ, (a, b)| differ | (a ^ b))
            == 0
}

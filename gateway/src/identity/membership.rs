//! Holds one session's token, renews it, and ends the session when renewal is refused.
//!
//! All of this state is in one object that is dropped with the session. So a refresh cannot outlive its session,
//! and a session never runs two refreshes at once.
//!
//! The session's token source renews a token after two thirds of its lifetime, or at once when a broker refuses it.
//! This is also how the gateway learns that a user has lost access: the brokers end the user's streams, the token
//! source tries to renew, and the control plane refuses.

use std::sync::{Arc, Weak};
use std::time::Duration;

use felix_auth::Permissions;
use felix_client::TokenSource;
use felix_model::TimeMs;
use parking_lot::{Mutex, MutexGuard};
use tokio::sync::watch;

use super::Secret;
use super::ask::{Minted, RequestedPermissions};
use super::closer::Closer;
use super::credential::{Credential, ProviderToken};
use super::desk::{Issued, TokenClient};
use super::now;
use super::refused::{Failed, Refused, SessionEnd};
use super::reuse::Reuse;

/// The pause before retrying a failed renewal.
const AGAIN: Duration = Duration::from_secs(1);

/// The services that all sessions use to renew and end their tokens.
#[derive(Clone, Debug)]
pub(super) struct TokenServices {
    pub(super) desk: Arc<TokenClient>,
    pub(super) reuse: Arc<Reuse>,
    pub(super) closer: Closer,
}

#[derive(Debug)]
pub(super) struct Membership {
    shared: TokenServices,
    requested: RequestedPermissions,
    state: Mutex<MembershipState>,
    /// Held during a renewal, so that an older token never replaces a newer one.
    turn: tokio::sync::Mutex<()>,
    ended: watch::Sender<Option<SessionEnd>>,
}

#[derive(Debug)]
struct MembershipState {
    credential: Credential,
    minted: Minted,
    /// Whether the current token still has to be handed to the token source.
    unspent: bool,
    chain: Option<Secret>,
    /// The refresh token that the session used before the page sent a newer sign-in. It is paired with the expiry
    /// time of the last token issued with it.
    earlier: Option<(TimeMs, Secret)>,
}

impl Membership {
    /// Creates a session's token state from its first token.
    pub(super) fn new(
        shared: TokenServices,
        requested: RequestedPermissions,
        credential: Credential,
        first: Issued,
    ) -> Arc<Self> {
        let membership = Self {
            shared,
            requested,
            state: Mutex::new(MembershipState {
                credential,
                minted: first.minted,
                unspent: true,
                chain: first.chain,
                earlier: None,
            }),
            turn: tokio::sync::Mutex::new(()),
            ended: watch::Sender::new(None),
        };
        membership.remember(&membership.state());
        Arc::new(membership)
    }

    /// A token source for this session. It holds only a weak reference, so it does not keep the session alive.
    pub(super) fn tokens(self: &Arc<Self>) -> TokenSource {
        let weak = Arc::downgrade(self);
        TokenSource::provider(move || {
            let weak = Weak::clone(&weak);
            async move {
                let over = || Refused::SignedOut("the session is over".into());
                let membership = weak.upgrade().ok_or_else(over)?;
                membership.next().await
            }
        })
    }

    pub(super) fn principal(&self) -> Arc<str> {
        Arc::clone(&self.state().minted.principal)
    }

    pub(super) fn rights(&self) -> Arc<Permissions> {
        Arc::clone(&self.state().minted.rights)
    }

    pub(super) fn expires_at(&self) -> TimeMs {
        self.state().minted.expires_at
    }

    pub(super) fn ended(&self) -> watch::Receiver<Option<SessionEnd>> {
        self.ended.subscribe()
    }

    /// Ends the session permanently. If called more than once, only the first reason is kept.
    pub(super) fn end(&self, why: SessionEnd) {
        let first = self.ended.send_if_modified(|ended| {
            let first = ended.is_none();
            ended.get_or_insert(why);
            first
        });
        if first {
            let (key, chain, earlier) = {
                let mut state = self.state();
                let chain = state.chain.take();
                let earlier = state.earlier.take();
                (self.key(&state), chain, earlier)
            };
            self.shared.reuse.forget(&key);
            self.leave(chain, TimeMs(0));
            self.leave(earlier.map(|(_, chain)| chain), TimeMs(0));
        }
    }

    /// Switches the session to a newer sign-in of the same user, and returns the new token's expiry time.
    pub(super) async fn renew_with(&self, shown: ProviderToken) -> Result<TimeMs, Refused> {
        let _turn = self.turn.lock().await;
        self.check_open()?;
        let issued = self.shared.desk.exchange(&shown, &self.requested).await;
        let issued = issued.map_err(Failed::refused)?;
        let expires_at = issued.minted.expires_at;
        let old = self.put(issued, |state, issued| {
            self.shared.reuse.forget(&self.key(state));
            state.credential = state.credential.renewed_with(shown);
            let (minted, chain) = replace(state, issued, true);
            let before = chain.map(|chain| (minted.expires_at, chain));
            before.and_then(|before| state.earlier.replace(before))
        })?;
        if let Some((at, chain)) = old {
            self.leave(Some(chain), at);
        }
        Ok(expires_at)
    }

    /// The session's current token.
    pub(super) fn token(&self) -> Secret {
        self.state().minted.token.clone()
    }

    /// Returns the next token for the token source, renewing it if necessary.
    async fn next(&self) -> Result<String, Refused> {
        let _turn = self.turn.lock().await;
        self.check_open()?;
        if let Some(token) = self.take_unspent() {
            return Ok(token);
        }
        let outcome = self.renewed().await.and_then(|issued| {
            let token = issued.minted.token.reveal().to_owned();
            self.put(issued, |state, issued| {
                let (_, spent) = replace(state, issued, false);
                debug_assert!(
                    spent.is_none(),
                    "the session's refresh token is already in use"
                );
            })?;
            Ok(token)
        });
        match &outcome {
            Err(Refused::SignedOut(_)) => self.end(SessionEnd::SignedOut),
            Err(Refused::Forbidden(_)) => self.end(SessionEnd::Removed),
            Err(Refused::Unavailable(_)) | Ok(_) => {}
        }
        outcome
    }

    /// Stores a new token. The token is refused if it belongs to another user, lacks a required permission, or
    /// arrives after this browser session has ended. The control plane session of a refused token is ended. One
    /// lock covers both checking and storing, so a concurrent `end` cannot miss the new token.
    fn put<T>(
        &self,
        issued: Issued,
        put: impl FnOnce(&mut MembershipState, Issued) -> T,
    ) -> Result<T, Refused> {
        let fits = self.fits(&issued.minted);
        let mut state = self.state();
        match fits.and_then(|()| self.check_open()) {
            Ok(()) => {
                let done = put(&mut state, issued);
                self.remember(&state);
                Ok(done)
            }
            Err(refused) => {
                self.leave(issued.chain, TimeMs(0));
                Err(refused)
            }
        }
    }

    /// Gets a new token with the refresh token. If the refresh is refused, exchanges the credential again, because
    /// a role change revokes refresh tokens even for users who still have access.
    async fn renewed(&self) -> Result<Issued, Refused> {
        let credential = self.state().credential.clone();
        credential.confirm().await?;
        let chain = self.state().chain.take();
        if let Some(chain) = chain {
            match self.shared.desk.refresh(&chain, &self.requested).await {
                Ok(issued) => return Ok(issued),
                Err(failed @ (Failed::Unreachable { sent: false, .. } | Failed::Undecided(_))) => {
                    self.keep_chain(chain);
                    return Err(failed.refused());
                }
                Err(
                    Failed::Decided(_)
                    | Failed::NotAccepted(_)
                    | Failed::ActorRefused
                    | Failed::Unreachable { sent: true, .. },
                ) => {}
            }
        }
        let shown = credential.shown().await?;
        let issued = self.shared.desk.exchange(&shown, &self.requested).await;
        issued.map_err(Failed::refused)
    }

    /// Checks that a new token is for the same user and still has the required permissions.
    fn fits(&self, minted: &Minted) -> Result<(), Refused> {
        if minted.principal != self.state().minted.principal {
            let message = "this sign-in belongs to another user";
            return Err(Refused::Forbidden(message.into()));
        }
        match self.requested.lacking(&minted.rights) {
            None => Ok(()),
            Some(lacking) => Err(Refused::Forbidden(format!(
                "the permission {lacking} is no longer allowed"
            ))),
        }
    }

    fn take_unspent(&self) -> Option<String> {
        let mut state = self.state();
        let good = std::mem::take(&mut state.unspent) && now() < state.minted.expires_at;
        good.then(|| state.minted.token.reveal().to_owned())
    }

    fn check_open(&self) -> Result<(), Refused> {
        match *self.ended.borrow() {
            None => Ok(()),
            Some(SessionEnd::Removed) => Err(Refused::Forbidden(SessionEnd::Removed.to_string())),
            Some(ended) => Err(Refused::SignedOut(ended.to_string())),
        }
    }

    /// Puts back a refresh token that was not used.
    fn keep_chain(&self, chain: Secret) {
        let mut state = self.state();
        match self.check_open() {
            Ok(()) => state.chain = Some(chain),
            Err(_) => self.leave(Some(chain), TimeMs(0)),
        }
    }

    fn leave(&self, chain: Option<Secret>, at: TimeMs) {
        if let Some(chain) = chain {
            self.shared.closer.end_at(at, chain);
        }
    }

    fn remember(&self, state: &MembershipState) {
        let until = state.credential.until();
        let key = self.key(state);
        self.shared.reuse.remember(key, &state.minted, until, now());
    }

    fn key(&self, state: &MembershipState) -> [u8; 32] {
        self.requested.key(&state.credential.digest())
    }

    fn state(&self) -> MutexGuard<'_, MembershipState> {
        self.state.lock()
    }
}

/// Stores a new token and refresh token, and returns the old ones.
fn replace(state: &mut MembershipState, issued: Issued, unspent: bool) -> (Minted, Option<Secret>) {
    state.unspent = unspent;
    (
        std::mem::replace(&mut state.minted, issued.minted),
        std::mem::replace(&mut state.chain, issued.chain),
    )
}

impl Drop for Membership {
    fn drop(&mut self) {
        let (last, earlier) = {
            let mut state = self.state();
            let at = state.minted.expires_at;
            let last = state.chain.take().map(|chain| (at, chain));
            (last, state.earlier.take())
        };
        for (at, chain) in last.into_iter().chain(earlier) {
            self.leave(Some(chain), at);
        }
    }
}

/// Renews a session's token before it expires. Ends the session when the sign-in ends or the token expires. Each
/// session runs this function as a task.
pub(super) async fn keep(membership: Weak<Membership>, tokens: TokenSource) {
    let mut tried: Option<TimeMs> = None;
    loop {
        let Some(held) = membership.upgrade() else {
            return;
        };
        let (minted_at, due_at, expires_at, credential) = {
            let state = held.state();
            let minted = &state.minted;
            (
                minted.minted_at,
                minted.due_at(),
                minted.expires_at,
                state.credential.clone(),
            )
        };
        drop(held);
        let at = now();
        if expires_at <= at {
            return end(&membership, SessionEnd::Expired);
        }
        let wait = Duration::from_millis(due_at.0.saturating_sub(at.0));
        let wait = if tried == Some(minted_at) {
            AGAIN
        } else {
            wait
        };
        let left = Duration::from_millis(expires_at.0 - at.0);
        tokio::select! {
            () = credential.over() => return end(&membership, SessionEnd::SignedOut),
            () = tokio::time::sleep(wait.min(left)) => {}
        }
        // The result is ignored, because `Membership` records the outcome itself. The future is boxed so that it
        // takes no memory while the session is idle.
        let _ = Box::pin(tokens.token()).await;
        tried = Some(minted_at);
    }
}

fn end(membership: &Weak<Membership>, why: SessionEnd) {
    if let Some(membership) = membership.upgrade() {
        membership.end(why);
    }
}

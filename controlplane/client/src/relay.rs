//! Lets a broker create, change and delete streams and caches for one of its clients.

use felix_auth::RELAY_HEADER;
use serde_json::Value;

use crate::api::Made;
use crate::call::CallFailed;
use crate::follower::Follower;
use crate::route::Route;
use crate::token::TokenSource;

impl Follower {
    /// Sends a request that creates a stream or cache, with the permissions of a client's token for brokers.
    pub async fn relay_create(
        &self,
        token: &str,
        route: Route<Value>,
    ) -> Result<Made<Value>, CallFailed> {
        let api = self.api().with_token(TokenSource::fixed(token));
        api.make(self.vouch_for(route)?).await
    }

    /// Sends a request that changes or deletes a stream or cache, with the permissions of a client's token for brokers.
    pub async fn relay<T>(&self, token: &str, route: Route<T>) -> Result<(), CallFailed> {
        let api = self.api().with_token(TokenSource::fixed(token));
        api.caller.send_only(self.vouch_for(route)?).await
    }

    /// Adds this server's own token. A control plane that does not know the header refuses the client's token.
    fn vouch_for<T>(&self, mut route: Route<T>) -> Result<Route<T>, CallFailed> {
        let own = self.api().caller.read_token()?;
        route.request.header = own.map(|token| (RELAY_HEADER, token));
        Ok(route)
    }
}

//! Names or adopts the history store, and forgets its keys.

use felix_client::raw::HistoryClaim;
use felix_client::{CallFailed, Client};
use felix_controlplane_client::routes;
use felix_meta::HistoryStore;
use felix_meta::http::HistoryStoreSpec;

use super::{History, overview, refusal};
use crate::api::Api;
use crate::confirm::{self, Confirmation};
use crate::exit::Failure;

const UNUSABLE_HINT: &str = "check the mount or the bucket. If the store has moved or has another `owner`, run `felixctl history resume --store URL`. If it is gone for good, add --start-over";

impl History<'_> {
    /// With `start_over`, the store may replace one that cannot be used.
    pub(super) async fn set(
        &self,
        url: &str,
        start_over: Option<Confirmation>,
    ) -> Result<(), Failure> {
        let url = checked(url)?;
        let api = self.api().await?;
        let next = match (self.check_named_store(&api).await?, start_over) {
            (Some(fault), Some(asking)) => {
                check_new(url)?;
                let what = format!(
                    "the current store from the cluster ({fault}). Every record of every stream that is only in that store is lost. Leaders upload again the pieces that are still on disk, except in streams that have commits or were compacted; export those with `felixctl read` first"
                );
                confirm::destroy(&what, url, asking)?;
                let owner = ask_for_owner(self.client, url, false).await;
                record_store(&api, url, owner.map_err(refusal)?, true).await?;
                "readers stop at the lost records until you run `felixctl history verify` and `felixctl history skip`"
            }
            (Some(fault), None) => {
                return Err(match describe_move(&api, self.client, url).await? {
                    Some(advice) => Failure::failed(advice),
                    None => Failure::failed(fault).with_hint(UNUSABLE_HINT),
                });
            }
            (None, start_over) => {
                let named = name_store(&api, self.client, url).await;
                named.map_err(|failure| match start_over {
                    Some(_) => failure
                        .with_hint("--start-over has no effect while the current store works"),
                    None => failure,
                })?;
                "turn it on with `felixctl stream set STREAM --history`"
            }
        };
        // Another command may have claimed the store at the same time.
        if let Some(fault) = self.check_named_store(&api).await? {
            return Err(Failure::failed(fault).with_hint(UNUSABLE_HINT));
        }
        Ok(self
            .app
            .output
            .say(&format!("history is kept in {url}; {next}"))?)
    }

    /// Returns why a broker cannot use the store that the catalogue names, if there is one.
    async fn check_named_store(&self, api: &Api) -> Result<Option<String>, Failure> {
        let Some(HistoryStore { url, owner, .. }) = overview(api).await?.store else {
            return Ok(None);
        };
        match ask_for_owner(self.client, &url, true).await {
            Ok(found) if found == owner => Ok(None),
            Ok(_) => Ok(Some(format!(
                "the `owner` object in {url} is not this cluster's"
            ))),
            Err(CallFailed::Refused(refused)) if refused.code == "invalid_request" => {
                Ok(Some(refused.message))
            }
            Err(error) => Err(error.into()),
        }
    }

    pub(super) async fn adopt(&self, url: &str, asking: Confirmation) -> Result<(), Failure> {
        let url = checked(url)?;
        let owner = ask_for_owner(self.client, url, true)
            .await
            .map_err(refusal)?;
        let what = format!("objects in {url} that another cluster may need, if one uses it");
        confirm::destroy(&what, url, asking)?;
        record_store(&self.api().await?, url, owner, true).await?;
        Ok(self.app.output.say(&format!(
            "history is kept in {url}; run `felixctl history verify` now, to check that it has every object"
        ))?)
    }

    pub(super) async fn forget_key(&self, key: &str, asking: Confirmation) -> Result<(), Failure> {
        if felix_model::looks_like_secret(std::path::Path::new(key)) {
            return Err(Failure::usage(
                "the key's name is needed, but this looks like the key itself",
            )
            .with_hint("`felixctl history status` shows the names"));
        }
        let what = format!(
            "the key {key} from those that every broker must have. Without it, the records that it encrypted are lost, in the store and in backups. A broker with no key file then uploads unencrypted"
        );
        confirm::destroy(&what, key, asking)?;
        let api = self.api().await?;
        api.call(routes::forget_history_key(key)).await?;
        Ok(self.app.output.say(&format!(
            "brokers may now upload without the key {key}, unless one still encrypts with it and so adds it again; `felixctl history verify` finds the records that need it. A broker with no key file uploads unencrypted"
        ))?)
    }
}

/// Has a broker claim an empty store, and names it in the catalogue. Does nothing if the store is named already.
pub(crate) async fn name_store(api: &Api, client: &Client, url: &str) -> Result<(), Failure> {
    let url = checked(url)?;
    let named = overview(api).await?.store;
    if named.is_some_and(|named| named.url == url) {
        return Ok(());
    }
    check_new(url)?;
    let mut owner = ask_for_owner(client, url, false).await.map_err(refusal);
    if let Err(failure) = &mut owner
        && let Ok(Some(advice)) = describe_move(api, client, url).await
    {
        failure.message = advice;
    }
    record_store(api, url, owner?, false).await
}

/// Advises adopting `url`, if it is another place that has this cluster's `owner`.
async fn describe_move(api: &Api, client: &Client, url: &str) -> Result<Option<String>, Failure> {
    let Some(named) = overview(api).await?.store.filter(|it| it.url != url) else {
        return Ok(None);
    };
    let found = ask_for_owner(client, url, true).await;
    let advice = format!(
        "{url} has this cluster's `owner`, but the cluster uses {}. If you moved every object, run `felixctl history resume --store {url}` while a broker is up. `felixctl dev` must then run without `--history`",
        named.url
    );
    Ok(found.is_ok_and(|it| it == named.owner).then_some(advice))
}

fn checked(url: &str) -> Result<&str, Failure> {
    let url = url.trim_end_matches('/');
    HistoryStore::check_url(url).map_err(|error| Failure::usage(error.to_string()))?;
    felix_model::Location::parse(url).map_err(|why| Failure::usage(why.to_string()))?;
    Ok(url)
}

/// Refuses a likely typing mistake in the name of a new store. An existing store may keep such a name.
fn check_new(url: &str) -> Result<(), Failure> {
    if url.trim() == url {
        return Ok(());
    }
    let why = format!("the store {url:?} begins or ends with a space; remove the space");
    Err(Failure::usage(why))
}

/// Has a broker write a new `owner` into an empty store. With `adopt`, it reads the one that is there instead.
async fn ask_for_owner(client: &Client, url: &str, adopt: bool) -> Result<String, CallFailed> {
    let url = url.into();
    let claimed = client
        .raw()
        .claim_history(HistoryClaim { url, adopt })
        .await?;
    Ok(claimed.owner.to_string())
}

/// Names a store in the catalogue. With `adopt`, it may replace a store that is in use.
async fn record_store(api: &Api, url: &str, owner: String, adopt: bool) -> Result<(), Failure> {
    let url = url.to_owned();
    let spec = HistoryStoreSpec { url, owner, adopt };
    api.call(routes::set_history(&spec)).await.map(drop)
}

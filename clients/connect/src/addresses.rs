//! Chooses among the addresses of one control plane, and moves on from one that is dead or hangs.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use parking_lot::Mutex;
use reqwest::{Client, RequestBuilder, StatusCode, Url};
use serde::Deserialize;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::Staggered;
use crate::http::{self, HttpFailed};
use crate::limits::{ANSWER_BYTES_MAX, ERROR_BYTES_MAX, LEARN_INTERVAL, PROBE_TIMEOUT};

type Build<'a> = dyn Fn(&str) -> RequestBuilder + Sync + 'a;
type Outcome = (String, Result<(StatusCode, Vec<u8>), HttpFailed>);

/// The `Addresses` for each list of URLs. Clients in one process that use the same list share what they learn about its
/// addresses.
static BY_LIST: Mutex<BTreeMap<String, Arc<Addresses>>> = Mutex::new(BTreeMap::new());

/// What [`Addresses::send`] must know about a request.
#[derive(Clone, Copy, Debug)]
pub struct Terms {
    /// Whether the request may go to another address after it may have arrived at the first.
    pub may_repeat: bool,
    pub answer_bytes_max: usize,
}

/// The addresses of one control plane: those that were given, and those learned from it.
#[derive(Debug, Default)]
pub struct Addresses {
    given: Mutex<Vec<String>>,
    /// All addresses, in the order in which they are tried.
    known: Mutex<Vec<String>>,
    /// The address in use, until it fails.
    current: watch::Sender<Option<String>>,
    /// See [`Self::set_members`].
    members: Mutex<Vec<String>>,
    last_learned: Mutex<Option<Instant>>,
    last_left: Mutex<Option<Instant>>,
}

impl Addresses {
    /// The addresses in a comma-separated list of URLs, shared with the rest of this process.
    #[must_use]
    pub fn of(list: &str) -> Arc<Self> {
        let key = Self::split(list).collect::<Vec<_>>().join(",");
        let addresses = Arc::clone(BY_LIST.lock().entry(key).or_default());
        addresses.set_given(list);
        addresses
    }

    /// Replaces the given addresses with those in a comma-separated list, and keeps the learned ones.
    pub fn set_given(&self, list: &str) {
        let new: Vec<String> = Self::split(list).map(str::to_owned).collect();
        let mut given = self.given.lock();
        if *given == new {
            return;
        }
        let mut known = self.known.lock();
        known.retain(|url| !given.contains(url) && !new.contains(url));
        known.splice(..0, new.clone());
        *given = new;
        self.current.send_replace(None);
    }

    /// The given addresses, separated by commas.
    #[must_use]
    pub fn given(&self) -> String {
        self.given.lock().join(",")
    }

    /// The given and the learned addresses, separated by commas.
    #[must_use]
    pub fn known(&self) -> String {
        self.known.lock().join(",")
    }

    /// The URLs in a comma-separated list, without trailing slashes. There is always at least one, which may be empty.
    pub fn split(list: &str) -> impl Iterator<Item = &str> {
        let is_padding = |c: char| c == ',' || c.is_whitespace();
        let urls = list.trim_matches(is_padding).split(',');
        urls.map(|url| url.trim().trim_end_matches('/'))
    }

    /// Sends the request that `build` makes for an address. After a failure it tries other addresses, but only if a
    /// retry cannot apply a change twice. Returns the last address tried and its outcome.
    #[inline(never)]
    pub fn send<'a>(
        &'a self,
        client: &'a Client,
        terms: Terms,
        build: &'a Build<'a>,
    ) -> Pin<Box<dyn Future<Output = Outcome> + Send + 'a>> {
        // The future is boxed, so that it is compiled once and not in every crate that awaits it.
        Box::pin(self.try_each(client, terms, build))
    }

    async fn try_each(&self, client: &Client, terms: Terms, build: &Build<'_>) -> Outcome {
        let may_repeat = terms.may_repeat;
        let mut tried = Vec::new();
        let mut last = None;
        loop {
            let url = match self.choose(client, &tried).await {
                Ok(url) => url,
                Err(failure) => {
                    return last.unwrap_or_else(|| (self.known(), Err(failure)));
                }
            };
            let sent = tokio::select! {
                sent = http::send(build(&url), terms.answer_bytes_max) => sent,
                () = self.replaced(&url), if may_repeat => {
                    Err(HttpFailed::NoAnswer("the client switched to another address".to_owned()))
                }
            };
            let try_next = match &sent {
                Err(HttpFailed::Unreachable(_)) => true,
                Err(HttpFailed::NoAnswer(_)) => may_repeat,
                Err(HttpFailed::Refused(status, _)) if matches!(status.as_u16(), 502..=504) => {
                    may_repeat
                }
                _ => return (url, sent),
            };
            self.put_last(&url);
            if !try_next {
                return (url, sent);
            }
            tried.push(url.clone());
            last = Some((url, sent));
        }
    }

    /// Fetches the other members' addresses in the background, unless that was done recently.
    pub fn learn(self: &Arc<Self>, client: &Client, token: &str) {
        let mut last = self.last_learned.lock();
        // Do not ask a loopback address for other members. If the control plane runs on this machine, it fails together
        // with this process, so failover would not help. The address may also be a proxy that must not be bypassed.
        if last.is_some_and(|last| last.elapsed() < LEARN_INTERVAL)
            || self.given.lock().iter().all(|url| Self::is_loopback(url))
        {
            return;
        }
        *last = Some(Instant::now());
        let this = Arc::clone(self);
        let client = client.clone();
        let token = token.to_owned();
        tokio::spawn(async move { this.learn_now(&client, &token).await });
    }

    /// Fetches the members' addresses, and returns whether that succeeded.
    pub async fn learn_now(&self, client: &Client, token: &str) -> bool {
        #[derive(Deserialize)]
        struct Told {
            controlplane: Vec<String>,
        }
        let terms = Terms {
            may_repeat: true,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let build = |url: &str| {
            let get = client.get(format!("{url}/v1/addresses"));
            get.bearer_auth(token).timeout(PROBE_TIMEOUT)
        };
        if let (from, Ok((_, body))) = self.send(client, terms, &build).await
            && let Ok(told) = serde_json::from_slice::<Told>(&body)
        {
            self.replace_learned(&from, told.controlplane);
            return true;
        }
        false
    }

    /// Sends calls to `url` until one fails there. It need not be one of the known addresses.
    pub fn switch_to(&self, url: &str) {
        self.current.send_if_modified(|current| {
            current
                .replace(url.to_owned())
                .is_none_or(|before| before != url)
        });
    }

    /// Names the members among which this process chooses by other means. They get copies of heartbeats, and no calls.
    pub fn set_members(&self, urls: Vec<String>) {
        *self.members.lock() = urls;
    }

    /// Whether a URL, or a `host:port`, names this machine.
    #[must_use]
    pub fn is_loopback(address: &str) -> bool {
        let bare = address.split_once("://").map_or(address, |it| it.1);
        let url = Url::parse(&format!("http://{bare}")).ok();
        url.is_some_and(|url| url.host_str().is_some_and(felix_model::is_loopback))
    }

    fn replace_learned(&self, from: &str, mut learned: Vec<String>) {
        // If we connected over `https`, ignore `http` addresses. Members advertise those when they are behind a proxy
        // that terminates TLS.
        learned.retain(|url| url.starts_with("https://") || !from.starts_with("https://"));
        let given = self.given.lock();
        let mut known = self.known.lock();
        known.retain(|url| given.contains(url) || learned.contains(url));
        learned.retain(|url| !known.contains(url));
        known.extend(learned);
    }

    /// The addresses that get a copy of a heartbeat that may not count where it was sent.
    pub fn for_copies(&self) -> Vec<String> {
        [self.others(), self.members.lock().clone()].concat()
    }

    /// The alternatives to the address in use. A list of one has none, even after [`Self::switch_to`].
    fn others(&self) -> Vec<String> {
        let mut others = self.known.lock().clone();
        if others.len() < 2 {
            return Vec::new();
        }
        others.retain(|url| Some(url) != self.current.borrow().as_ref());
        others
    }

    /// Looks for another address that is ready, and switches to it. Calls stay where they are meanwhile, because during
    /// an election no other is better. A switch interrupts reads, so it is not repeated at once.
    pub fn leave(self: &Arc<Self>, client: &Client) {
        let others = self.others();
        let mut last = self.last_left.lock();
        if others.is_empty() || last.is_some_and(|last| last.elapsed() < PROBE_TIMEOUT) {
            return;
        }
        *last = Some(Instant::now());
        let current = self.current.borrow().clone();
        let this = Arc::clone(self);
        let client = client.clone();
        tokio::spawn(async move {
            if let Ok((url, true)) = first_ready(&client, others).await {
                current.iter().for_each(|left| this.put_last(left));
                this.switch_to(&url);
            }
        });
    }

    fn put_last(&self, url: &str) {
        self.known.lock().sort_by_key(|known| known == url);
        self.current
            .send_if_modified(|current| current.take_if(|it| it == url).is_some());
    }

    /// Returns once another call has given up on this address and found a better one.
    async fn replaced(&self, url: &str) {
        let is_other = |current: &Option<String>| current.as_ref().is_some_and(|it| it != url);
        let _ = self.current.subscribe().wait_for(is_other).await;
    }

    async fn choose(&self, client: &Client, tried: &[String]) -> Result<String, HttpFailed> {
        let current = self.current.borrow().clone();
        if let Some(url) = current.filter(|url| !tried.contains(url)) {
            return Ok(url);
        }
        let mut urls = self.known.lock().clone();
        let url = match urls.as_slice() {
            [only] if tried.is_empty() => only.clone(),
            _ => {
                urls.retain(|url| !tried.contains(url));
                first_ready(client, urls).await?.0
            }
        };
        // If several calls probed at the same time, they all use the address that the first one found.
        self.current.send_modify(|current| {
            current.take_if(|it| tried.contains(it));
            current.get_or_insert_with(|| url.clone());
        });
        Ok(self.current.borrow().clone().unwrap_or(url))
    }
}

/// Probes the addresses with staggered starts. Returns one that is ready, or else one that answers, and whether it is ready.
async fn first_ready(client: &Client, urls: Vec<String>) -> Result<(String, bool), HttpFailed> {
    let probe = |url: String| {
        let request = client.get(format!("{url}/v1/system/ready"));
        let sent = http::send(request.timeout(PROBE_TIMEOUT), ERROR_BYTES_MAX);
        async move { (url, sent.await) }
    };
    let mut probes = Staggered::new(urls.into_iter().map(probe));
    let mut unready = None;
    let mut failures = Vec::new();
    loop {
        match probes.next().await {
            Some(Ok((url, Ok(_)))) => return Ok((url, true)),
            Some(Ok((url, Err(HttpFailed::Unreachable(why) | HttpFailed::NoAnswer(why))))) => {
                failures.push(format!("{url}: {why}"));
            }
            Some(Ok((url, Err(_)))) => unready = unready.or(Some((url, false))),
            Some(Err(error)) => failures.push(error.to_string()),
            None => return unready.ok_or_else(|| HttpFailed::Unreachable(failures.join("; "))),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spaces_and_stray_commas_around_a_list_are_ignored() {
        let urls: Vec<_> = Addresses::split(" http://a/ , http://b,").collect();
        assert_eq!(urls, ["http://a", "http://b"]);
    }

    #[test]
    fn learned_addresses_are_replaced_and_given_ones_stay() {
        let addresses = Addresses::of("https://given");
        addresses.replace_learned("https://given", vec!["https://old".into()]);
        addresses.replace_learned("https://old", vec!["https://new".into()]);
        assert_eq!(*addresses.known.lock(), ["https://given", "https://new"]);
    }

    #[test]
    fn given_addresses_are_replaced_and_learned_ones_stay() {
        let addresses = Addresses::default();
        addresses.set_given("https://old");
        addresses.replace_learned("https://old", vec!["https://learned".into()]);
        addresses.set_given("https://new/");
        assert_eq!(addresses.known(), "https://new,https://learned");
    }

    #[test]
    fn a_client_that_uses_tls_learns_no_plain_address() {
        let addresses = Addresses::of("https://proxy");
        addresses.replace_learned("https://proxy", vec!["http://member".into()]);
        assert_eq!(*addresses.known.lock(), ["https://proxy"]);
    }
}

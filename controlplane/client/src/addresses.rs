//! Chooses among the addresses of one control plane, and moves on from one that is dead or hangs.

use std::collections::BTreeMap;
use std::pin::Pin;
use std::sync::Arc;

use felix_meta::http::ClusterAddresses;
use parking_lot::Mutex;
use reqwest::{Client, Method, RequestBuilder, StatusCode, Url};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep};

use crate::http::{self, HttpFailed};
use crate::limits::{ERROR_BYTES_MAX, LEARN_INTERVAL, PROBE_STAGGER, PROBE_TIMEOUT};
use crate::routes::{self, Request};

type Build<'a> = dyn Fn(&str) -> RequestBuilder + Sync + 'a;
type Outcome = (String, Result<(StatusCode, Vec<u8>), HttpFailed>);

/// The `Addresses` for each list of URLs. Clients in one process that use the same list share what they learn about its
/// addresses.
static BY_LIST: Mutex<BTreeMap<String, Arc<Addresses>>> = Mutex::new(BTreeMap::new());

/// The addresses of one control plane: those that were given, and those learned from it.
#[derive(Debug)]
pub struct Addresses {
    given: Vec<String>,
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
    /// The addresses in a comma-separated list of URLs.
    #[must_use]
    pub fn of(list: &str) -> Arc<Self> {
        let given: Vec<String> = Self::split(list).map(str::to_owned).collect();
        let key = given.join(",");
        let new = || {
            Arc::new(Self {
                known: Mutex::new(given.clone()),
                given,
                current: watch::Sender::default(),
                members: Mutex::default(),
                last_learned: Mutex::default(),
                last_left: Mutex::default(),
            })
        };
        Arc::clone(BY_LIST.lock().entry(key).or_insert_with(new))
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
        request: &'a Request,
        build: &'a Build<'a>,
    ) -> Pin<Box<dyn Future<Output = Outcome> + Send + 'a>> {
        // The future is boxed, so that it is compiled once and not in every crate that awaits it.
        Box::pin(self.try_each(client, request, build))
    }

    async fn try_each(&self, client: &Client, request: &Request, build: &Build<'_>) -> Outcome {
        let may_repeat = request.method == Method::GET || request.is_exchange();
        let mut tried = Vec::new();
        let mut last = None;
        loop {
            let url = match self.choose(client, &tried).await {
                Ok(url) => url,
                Err(failure) => {
                    return last.unwrap_or_else(|| (self.known.lock().join(","), Err(failure)));
                }
            };
            let sent = tokio::select! {
                sent = http::send(build(&url), request.answer_bytes_max) => sent,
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

    /// Fetches the other members' addresses in the background, unless that was done recently. Older control planes do
    /// not provide them.
    pub fn learn(self: &Arc<Self>, client: &Client, token: &str) {
        let mut last = self.last_learned.lock();
        // Do not ask a loopback address for other members. If the control plane runs on this machine, it fails together
        // with this process, so failover would not help. The address may also be a proxy that must not be bypassed.
        if last.is_some_and(|last| last.elapsed() < LEARN_INTERVAL)
            || self.given.iter().all(|url| Self::is_loopback(url))
        {
            return;
        }
        *last = Some(Instant::now());
        let this = Arc::clone(self);
        let client = client.clone();
        let token = token.to_owned();
        tokio::spawn(async move {
            let request = routes::addresses().request;
            let build = |url: &str| {
                let get = client.get(format!("{url}{}", request.target));
                get.bearer_auth(&token).timeout(PROBE_TIMEOUT)
            };
            if let (from, Ok((_, body))) = this.send(&client, &request, &build).await
                && let Ok(told) = serde_json::from_slice::<ClusterAddresses>(&body)
            {
                this.replace_learned(&from, told.controlplane);
            }
        });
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
        let mut known = self.known.lock();
        known.retain(|url| self.given.contains(url) || learned.contains(url));
        learned.retain(|url| !known.contains(url));
        known.extend(learned);
    }

    /// The addresses that get a copy of a heartbeat that may not count where it was sent.
    pub(crate) fn for_copies(&self) -> Vec<String> {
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
    pub(crate) fn leave(self: &Arc<Self>, client: &Client) {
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
    let mut waiting = urls.into_iter();
    let mut probes = JoinSet::new();
    let mut unready = None;
    let mut failures = Vec::new();
    loop {
        if let Some(url) = waiting.next() {
            let probe = client.get(format!("{url}{}", routes::ready().request.target));
            let probe = http::send(probe.timeout(PROBE_TIMEOUT), ERROR_BYTES_MAX);
            probes.spawn(async move { (url, probe.await) });
        }
        let probed = tokio::select! {
            probed = probes.join_next() => probed,
            () = sleep(PROBE_STAGGER), if waiting.len() > 0 => continue,
        };
        match probed {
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
    fn a_client_that_uses_tls_learns_no_plain_address() {
        let addresses = Addresses::of("https://proxy");
        addresses.replace_learned("https://proxy", vec!["http://member".into()]);
        assert_eq!(*addresses.known.lock(), ["https://proxy"]);
    }
}

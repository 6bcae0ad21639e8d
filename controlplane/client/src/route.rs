//! Describes one HTTP request and the type of its answer, without sending it.

use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;
use std::time::Duration;

use felix_connect::Terms;
pub use felix_connect::http::quote;
use reqwest::Method;
use serde::Serialize;

use crate::limits::{ANSWER_BYTES_MAX, CALL_TIMEOUT, PAGE_ITEMS};

/// A request whose successful answer is a `T`. [`crate::routes`] makes them.
#[derive(Debug)]
pub struct Route<T> {
    /// The HTTP request.
    pub request: Request,
    answer: PhantomData<fn() -> T>,
}

/// One request. `Debug` hides its body and header, which may hold secrets.
#[derive(Clone)]
pub struct Request {
    /// The HTTP method.
    pub method: Method,
    /// The path and the query, percent-encoded.
    pub target: String,
    /// The JSON body.
    pub body: Option<serde_json::Value>,
    pub(crate) header: Option<(&'static str, Arc<str>)>,
    pub(crate) timeout: Duration,
    pub(crate) answer_bytes_max: usize,
}

impl<T> Route<T> {
    /// A request without a body. `target` must be percent-encoded already.
    pub fn new(method: Method, target: impl Into<String>) -> Self {
        let request = Request {
            method,
            target: target.into(),
            body: None,
            header: None,
            timeout: CALL_TIMEOUT,
            answer_bytes_max: ANSWER_BYTES_MAX,
        };
        let answer = PhantomData;
        Self { request, answer }
    }

    /// Adds a parameter to the query.
    #[must_use]
    pub fn query(mut self, key: &str, value: &str) -> Self {
        self.request.push_query(key, value);
        self
    }

    /// Requests the newest state, even if the answering instance has to catch up first.
    #[must_use]
    pub fn linearizable(self) -> Self {
        self.query("consistency", "linearizable")
    }

    /// Makes the exchange of a service account's key open no session.
    pub(crate) fn without_session(mut self) -> Self {
        let (name, value) = felix_meta::http::NO_SESSION_HEADER;
        self.request.header = Some((name, value.into()));
        self
    }

    pub(crate) fn body(mut self, body: &impl Serialize) -> Self {
        // The bodies are plain records with string keys, which always have a JSON form.
        self.request.body = serde_json::to_value(body).ok();
        self
    }
}

impl Request {
    /// The request for one page of this listing. The first page has no cursor.
    #[must_use]
    pub fn page(&self, cursor: Option<&str>) -> Self {
        let mut page = self.clone();
        page.push_query("limit", &PAGE_ITEMS.to_string());
        if let Some(cursor) = cursor {
            page.push_query("cursor", cursor);
        }
        page
    }

    #[must_use]
    pub fn terms(&self) -> Terms {
        Terms {
            may_repeat: self.method == Method::GET || self.is_exchange(),
            answer_bytes_max: self.answer_bytes_max,
        }
    }

    /// Whether this request exchanges a credential for a token. Such a request is safe to repeat, because that only
    /// opens a second session.
    pub(crate) fn is_exchange(&self) -> bool {
        self.target.ends_with("/token/exchange")
    }

    fn push_query(&mut self, key: &str, value: &str) {
        let separator = if self.target.contains('?') { '&' } else { '?' };
        self.target += &format!("{separator}{key}={}", quote(value));
    }
}

impl fmt::Debug for Request {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(out, "{} {}", self.method, self.target)
    }
}

//! Serves the gateway's metrics in two forms: JSON that is compatible with the original Felix gateway, and
//! Prometheus text without labels.

use std::collections::BTreeMap;
use std::time::Duration;

use axum::extract::{Request, State};
use axum::http::StatusCode;
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use hdrhistogram::Histogram as Times;
use parking_lot::{Mutex, MutexGuard};
use serde::Serialize;
use serde_json::{Value, json};

use crate::address::is_relayed;
use crate::app::App;

felix_process::metrics! {
    connections = "counter" "felix_gateway_connections_total"
        "Browser connections accepted.";
    connections_refused = "counter" "felix_gateway_connections_refused_total"
        "Connections closed at once because a limit was reached.";
    sessions = "gauge" "felix_gateway_sessions"
        "Browsers that have joined a scope and are connected.";
    joins = "counter" "felix_gateway_joins_total"
        "Browsers that joined a scope.";
    joins_refused = "counter" "felix_gateway_joins_refused_total"
        "Joins that were refused, for any reason.";
    peers_dead = "counter" "felix_gateway_peers_dead_total"
        "Sessions ended because the browser stopped responding.";
    messages = "counter" "felix_gateway_messages_total"
        "Messages received from browsers.";
    messages_bad = "counter" "felix_gateway_messages_bad_total"
        "Browser messages that were invalid or not allowed.";
    writes = "counter" "felix_gateway_writes_total"
        "Publishes, counter adds and cache writes from browsers.";
    writes_limited = "counter" "felix_gateway_writes_limited_total"
        "Browser writes refused by a limit in the scope file.";
    events = "counter" "felix_gateway_events_total"
        "Events sent to browsers.";
    event_bytes = "counter" "felix_gateway_event_bytes_total"
        "Bytes of encoded events sent to browsers.";
    feeds = "gauge" "felix_gateway_feeds"
        "Shared subscriptions and cache watches that the gateway has open at brokers.";
    browsers_slow = "counter" "felix_gateway_browsers_slow_total"
        "Times a browser fell behind a shared subscription and had to read from the broker separately.";
    publish_seconds = "histogram" "felix_gateway_publish_seconds"
        "Time from sending a publish until the broker replies.";
    relay_seconds = "histogram" "felix_gateway_relay_seconds"
        "Time from an event's arrival from the broker until it is sent to a browser.";
    @field measured: Mutex<JsonMetrics>;
}

/// The limit that refused a request, as named in the JSON metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Limited {
    MessageSize,
    SessionRate,
    AliasRate,
    PrincipalRate,
    PrincipalSessions,
    IpSessions,
}

impl Limited {
    const ALL: [Self; 6] = [
        Self::MessageSize,
        Self::SessionRate,
        Self::AliasRate,
        Self::PrincipalRate,
        Self::PrincipalSessions,
        Self::IpSessions,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::MessageSize => "message_size",
            Self::SessionRate => "session_rate",
            Self::AliasRate => "alias_rate",
            Self::PrincipalRate => "principal_rate",
            Self::PrincipalSessions => "principal_sessions",
            Self::IpSessions => "ip_sessions",
        }
    }
}

/// The metrics that only the JSON form has.
#[derive(Debug, Default)]
struct JsonMetrics {
    browser_rtt: Spread,
    publish_ack: BTreeMap<String, Spread>,
    event_relay: BTreeMap<String, Spread>,
    refused: BTreeMap<Limited, u64>,
}

/// A histogram of durations in microseconds, up to a minute, with two significant digits. It is allocated on first
/// use.
#[derive(Debug, Default)]
struct Spread(Option<Times<u32>>);

/// The largest recorded time, in microseconds. Longer times are clamped to it.
const LONGEST_US: u64 = 60_000_000;

impl Spread {
    fn record(&mut self, took: Duration) {
        let micros = u64::try_from(took.as_micros())
            .unwrap_or(u64::MAX)
            .clamp(1, LONGEST_US);
        if self.0.is_none() {
            self.0 = Times::new_with_bounds(1, LONGEST_US, 2).ok();
        }
        if let Some(times) = &mut self.0 {
            times.saturating_record(micros);
        }
    }
}

impl Serialize for Spread {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let at = |quantile| {
            self.0
                .as_ref()
                .map_or(0, |times| times.value_at_quantile(quantile))
        };
        json!({
            "count": self.0.as_ref().map_or(0, Times::len),
            "p50_us": at(0.5),
            "p90_us": at(0.9),
            "p99_us": at(0.99),
            "max_us": self.0.as_ref().map_or(0, Times::max),
        })
        .serialize(serializer)
    }
}

impl Metrics {
    /// Records the round-trip time of a ping to a browser.
    pub(crate) fn browser_rtt(&self, took: Duration) {
        self.measured().browser_rtt.record(took);
    }

    /// Records how long a broker took to answer a publish to the stream with this alias.
    pub(crate) fn publish_ack(&self, alias: &str, took: Duration) {
        self.publish_seconds.record(took.as_secs_f64());
        record_for(&mut self.measured().publish_ack, alias, took);
    }

    /// Records how long the gateway took to relay an event of the stream with this alias.
    pub(crate) fn event_relay(&self, alias: &str, took: Duration) {
        self.relay_seconds.record(took.as_secs_f64());
        record_for(&mut self.measured().event_relay, alias, took);
    }

    /// Counts a request that was refused because of a limit.
    pub(crate) fn limited(&self, why: Limited) {
        *self.measured().refused.entry(why).or_default() += 1;
    }

    fn measured(&self) -> MutexGuard<'_, JsonMetrics> {
        self.measured.lock()
    }

    fn json(&self) -> Value {
        let measured = self.measured();
        let mut all = serde_json::Map::new();
        all.insert("browser_rtt".into(), json!(measured.browser_rtt));
        for (alias, spread) in &measured.publish_ack {
            all.insert(format!("felix_publish_ack.{alias}"), json!(spread));
        }
        for (alias, spread) in &measured.event_relay {
            all.insert(format!("event_relay.{alias}"), json!(spread));
        }
        let refused: BTreeMap<_, _> = Limited::ALL
            .into_iter()
            .map(|why| (why.name(), measured.refused.get(&why).copied().unwrap_or(0)))
            .collect();
        all.insert("limits_refused".into(), json!(refused));
        Value::Object(all)
    }
}

/// Records a time in the alias's histogram. The map stays small, because aliases come from the scope file.
fn record_for(spreads: &mut BTreeMap<String, Spread>, alias: &str, took: Duration) {
    match spreads.get_mut(alias) {
        Some(spread) => spread.record(took),
        None => spreads.entry(alias.to_owned()).or_default().record(took),
    }
}

pub(crate) fn routes() -> Router<App> {
    Router::new()
        .route("/metrics", get(as_json))
        .route("/metrics/prometheus", get(as_text))
        .route_layer(middleware::from_fn(refuse_proxied))
}

/// Metrics need no token and share the browsers' port, so a proxy must not publish them.
async fn refuse_proxied(request: Request, next: Next) -> Response {
    if is_relayed(request.headers()) {
        let advice = "metrics are not served through a proxy; ask the gateway's own address\n";
        return (StatusCode::FORBIDDEN, advice).into_response();
    }
    next.run(request).await
}

async fn as_json(State(app): State<App>) -> Response {
    Json(app.metrics.json()).into_response()
}

async fn as_text(State(app): State<App>) -> Response {
    let kind = [("content-type", "text/plain; version=0.0.4")];
    (kind, app.metrics.export.render()).into_response()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_json_metrics_have_the_published_fields() {
        let metrics = Metrics::new();
        metrics.publish_ack("edits", Duration::from_micros(700));
        metrics.limited(Limited::AliasRate);
        let json = metrics.json();
        assert_eq!(json["felix_publish_ack.edits"]["count"], 1);
        assert_eq!(json["browser_rtt"]["p99_us"], 0);
        assert_eq!(json["limits_refused"]["alias_rate"], 1);
        assert_eq!(json["limits_refused"].as_object().unwrap().len(), 6);
    }

    #[test]
    fn every_metric_of_the_catalogue_is_exported_under_its_name() {
        let metrics = Metrics::new();
        metrics.publish_ack("x", Duration::from_millis(1));
        metrics.event_relay("x", Duration::from_millis(1));
        metrics.sessions.set(0.0);
        metrics.feeds.set(0.0);
        let text = metrics.export.render();
        for (_, name, _) in CATALOGUE {
            assert!(text.contains(name), "{name}");
        }
    }
}

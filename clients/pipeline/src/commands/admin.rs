//! Serves an instance's metrics, health and status, and takes an operator's request to skip a record.

use std::fmt::Write;
use std::sync::Arc;

use axum::extract::{DefaultBodyLimit, State};
use axum::http::StatusCode;
use axum::middleware;
use axum::routing::{get, post};
use axum::{Json, Router};
use felix_process::http::{Limits, Listener};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use tokio_util::sync::CancellationToken;

use super::Exit;
use super::access::{Tokens, authorize};
use crate::config::file::Admin;
use crate::engine::Engine;
use crate::engine::status::{Blocked, PartitionStatus, Status};
use crate::limits::STATUS_INTERVAL;

const BUCKETS: [f64; 10] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0, 600.0, 3600.0];
/// The connection limits. They are low, so that HTTP clients cannot use up the pipeline's file descriptors.
const LIMITS: Limits = Limits {
    connections: 256,
    per_address: 32,
    per_loopback_address: 128,
    ..Limits::API
};
/// The only request body that the server accepts is the id of a record to skip.
const BODY_BYTES_MAX: usize = 4096;

struct Server {
    engine: Arc<Engine>,
    instance: String,
    metrics: PrometheusHandle,
}

pub(super) async fn serve(
    settings: &Admin,
    engine: &Arc<Engine>,
    instance: &str,
) -> Result<(), Exit> {
    let builder = PrometheusBuilder::new().set_buckets(&BUCKETS);
    let metrics = builder
        .and_then(PrometheusBuilder::install_recorder)
        .map_err(|error| Exit(1, error.to_string()))?;
    // Export zeros at the start, so that an alert on an increase sees the first failure.
    metrics::counter!("felix_pipeline_dlq_failures_total").increment(0);
    metrics::counter!("felix_pipeline_records_lost_total").increment(0);
    metrics::counter!("felix_pipeline_source_resets_total").increment(0);
    let server = Server {
        engine: engine.clone(),
        instance: instance.to_owned(),
        metrics: metrics.clone(),
    };
    let server = Arc::new(server);
    let tokens = Arc::new(Tokens::read(&engine.plan)?);
    let router = Router::new()
        .route(
            "/metrics",
            get(async |State(server): State<Arc<Server>>| server.metrics()),
        )
        .route(
            "/status",
            get(async |State(server): State<Arc<Server>>| Json(server.status())),
        )
        .route("/skip", post(skip))
        .route_layer(middleware::from_fn_with_state(tokens, authorize))
        .layer(DefaultBodyLimit::max(BODY_BYTES_MAX))
        .route("/health", get(health))
        .with_state(server);
    let listener = tokio::net::TcpListener::bind(settings.listen).await;
    let listener = listener.map_err(|error| {
        Exit(
            1,
            format!(
                "cannot listen on {}: {error}; choose another address with --admin",
                settings.listen
            ),
        )
    })?;
    tracing::info!(
        address = listener
            .local_addr()
            .ok()
            .map(|address| address.to_string()),
        "serving metrics and status"
    );
    let listener = Listener {
        limits: LIMITS,
        ..Listener::plain(listener)
    };
    tokio::spawn(listener.serve(router, CancellationToken::new(), |_| {}));
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(STATUS_INTERVAL).await;
            metrics.run_upkeep();
        }
    });
    Ok(())
}

/// The health check needs no token, so it gives no details.
async fn health(State(server): State<Arc<Server>>) -> (StatusCode, &'static str) {
    match server.status().source_down {
        None => (StatusCode::OK, "ok\n"),
        Some(_) => (StatusCode::SERVICE_UNAVAILABLE, "the source is down\n"),
    }
}

async fn skip(State(server): State<Arc<Server>>, Json(id): Json<String>) -> StatusCode {
    if server.engine.skip(&id) {
        StatusCode::NO_CONTENT
    } else {
        StatusCode::NOT_FOUND
    }
}

impl Server {
    fn status(&self) -> Status {
        self.engine.status(&self.instance)
    }

    /// Renders the metrics. Gauges are built from the status, so a revoked partition's gauges disappear.
    fn metrics(&self) -> String {
        type Gauge = fn(&PartitionStatus) -> Option<u64>;
        let gauges: [(&str, Gauge); 7] = [
            ("in_flight", |part| Some(part.in_flight)),
            ("lane_blocked", |part| {
                Some(u64::from(!part.blocked.is_empty()))
            }),
            ("lane_blocked_seconds", |part| {
                Some(part.blocked.iter().map(Blocked::seconds).max().unwrap_or(0))
            }),
            ("committed_offset", |part| part.committed),
            ("end_offset", |part| part.end),
            ("committed_lag", |part| part.lag),
            ("position_lag", |part| {
                Some(part.end?.saturating_sub(part.position?))
            }),
        ];
        let status = self.status();
        let mut text = self.metrics.render();
        for (name, read) in gauges {
            let _ = writeln!(text, "# TYPE felix_pipeline_{name} gauge");
            for (part, value) in status
                .partitions
                .iter()
                .filter_map(|part| Some((part, read(part)?)))
            {
                let _ = writeln!(
                    text,
                    "felix_pipeline_{name}{{topic={:?},partition=\"{}\"}} {value}",
                    part.topic, part.partition
                );
            }
            // A source outage revokes all partitions, which removes their gauges. Report the whole instance as blocked
            // instead, so that an alert on these gauges keeps firing.
            if let Some(down) = status
                .source_down
                .as_ref()
                .filter(|_| status.partitions.is_empty())
                && name.starts_with("lane_blocked")
            {
                let value = if name == "lane_blocked" {
                    1
                } else {
                    down.seconds()
                };
                let _ = writeln!(text, "felix_pipeline_{name} {value}");
            }
        }
        let name = "felix_pipeline_source_up";
        let is_up = status.source_down.is_none();
        let _ = writeln!(text, "# TYPE {name} gauge\n{name} {}", u8::from(is_up));
        let name = "felix_pipeline_time_since_commit_seconds";
        let _ = writeln!(
            text,
            "# TYPE {name} gauge\n{name} {:.3}",
            self.engine.seconds_since_commit()
        );
        text
    }
}

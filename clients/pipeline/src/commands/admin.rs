//! Serves an instance's metrics, health and status, and takes an operator's request to skip a record.

use std::fmt::Write;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::{StatusCode, header};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, post};
use axum::{Json, Router};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use ring::digest::{SHA256, digest};

use super::Exit;
use crate::config::Plan;
use crate::config::file::Admin;
use crate::engine::Engine;
use crate::engine::status::{PartitionStatus, Status};
use crate::failure::Outcome;
use crate::limits::STATUS_INTERVAL;

const BUCKETS: [f64; 10] = [0.001, 0.005, 0.02, 0.1, 0.5, 2.0, 10.0, 60.0, 600.0, 3600.0];

struct Server {
    engine: Arc<Engine>,
    instance: String,
    metrics: PrometheusHandle,
    token: Option<String>,
}

pub(super) fn token(plan: &Plan) -> Outcome<Option<String>> {
    let file = plan
        .admin
        .as_ref()
        .and_then(|admin| admin.token_file.as_ref());
    file.map(|file| crate::connect::read_secret(&plan.directory.join(file)))
        .transpose()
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
    // An alert needs the zero before the first failure.
    metrics::counter!("felix_pipeline_dlq_failures_total").increment(0);
    let server = Server {
        engine: engine.clone(),
        instance: instance.to_owned(),
        metrics: metrics.clone(),
        token: token(&engine.plan)?,
    };
    let server = Arc::new(server);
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
        .route_layer(middleware::from_fn_with_state(server.clone(), authorize))
        .route("/health", get(async || "ok\n"))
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
    tokio::spawn(axum::serve(listener, router).into_future());
    tokio::spawn(async move {
        loop {
            tokio::time::sleep(STATUS_INTERVAL).await;
            metrics.run_upkeep();
        }
    });
    Ok(())
}

/// Without a token the server is on loopback, and only needs to keep out web pages.
async fn authorize(State(server): State<Arc<Server>>, request: Request, next: Next) -> Response {
    let headers = request.headers();
    let is_allowed = server.token.as_ref().map_or_else(
        || !headers.contains_key(header::ORIGIN),
        |token| {
            let given = headers
                .get(header::AUTHORIZATION)
                .and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
            // Comparing digests takes a time that says nothing about the token.
            given.is_some_and(|given| {
                digest(&SHA256, given).as_ref() == digest(&SHA256, token.as_bytes()).as_ref()
            })
        },
    );
    if is_allowed {
        next.run(request).await
    } else {
        StatusCode::UNAUTHORIZED.into_response()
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

    /// The gauges are made from the status, so those of a revoked partition disappear with it.
    fn metrics(&self) -> String {
        type Gauge = fn(&PartitionStatus) -> Option<u64>;
        let gauges: [(&str, Gauge); 7] = [
            ("in_flight", |part| Some(part.in_flight)),
            ("lane_blocked", |part| {
                Some(u64::from(!part.blocked.is_empty()))
            }),
            ("lane_blocked_seconds", |part| {
                let since = part.blocked.iter().map(|blocked| blocked.since_ms).min();
                Some(since.map_or(0, |since| crate::now_ms().abs_diff(since) / 1000))
            }),
            ("committed_offset", |part| part.committed),
            ("end_offset", |part| part.end),
            ("committed_lag", |part| part.lag),
            ("position_lag", |part| {
                Some(part.end?.saturating_sub(part.position?))
            }),
        ];
        let (status, mut text) = (self.status(), self.metrics.render());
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
        }
        let name = "felix_pipeline_time_since_commit_seconds";
        let _ = writeln!(
            text,
            "# TYPE {name} gauge\n{name} {:.3}",
            self.engine.seconds_since_commit()
        );
        text
    }
}

//! The listener for probes and metrics. It has no authentication and serves nothing sensitive.

use axum::extract::State;
use axum::http::header::CONTENT_TYPE;
use axum::response::IntoResponse;
use axum::routing::get;
use axum::{Json, Router};
use felix_meta::http::ProbeAnswer;

use super::error::Refusal;
use super::system::{live, readiness};
use crate::app::App;
use crate::stats::Ledger;

pub(crate) fn router(app: App) -> Router {
    Router::new()
        .route("/live", get(live))
        .route("/ready", get(ready))
        .route("/metrics", get(metrics))
        .fallback(|| async { Refusal::not_found("no such path; use /live, /ready or /metrics") })
        .with_state(app)
}

async fn ready(State(app): State<App>) -> Result<Json<ProbeAnswer>, Refusal> {
    readiness(&app)
}

async fn metrics(State(app): State<App>) -> impl IntoResponse {
    let catalogue = app.authority.catalogue();
    let revision = catalogue.revision().0;
    let mut ledger = Ledger {
        standing: app.authority.standing(),
        measures: app.authority.measures(),
    };
    ledger
        .measures
        .extend(super::placement::measures(&app.health()));
    let text = app.stats.to_prometheus(app.is_ready(), revision, &ledger);
    ([(CONTENT_TYPE, "text/plain; version=0.0.4")], text)
}

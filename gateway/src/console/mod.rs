//! Serves the console, which calls the brokers and the control plane with its user's token.
//!
//! The console makes no access decisions. It bounds each request, forwards it as the caller, and returns the
//! answer as JSON; `docs/reference/console-api.md` lists the formats. Every change passes [`caller::guard`] first.

mod accounts;
mod brokers;
mod cache_watch;
mod caches;
mod caller;
mod claims;
mod cluster;
mod dead_letters;
mod entries;
mod files;
mod group_offsets;
mod group_settings;
mod groups;
mod history;
mod jobs;
mod kafka;
mod limits;
mod live;
mod local;
mod manage;
mod me;
mod publish;
mod raw_errors;
mod records;
mod refusal;
mod repeats;
mod retry_policy;
mod scheduled;
mod search;
mod shown;
mod start_position;
mod storage;
mod stream_settings;
mod streams;
mod tail;
mod transactions;
#[cfg(test)]
#[path = "tests/typescript.rs"]
mod typescript;
mod user_limits;
mod users;

use axum::extract::DefaultBodyLimit;
use axum::routing::{any, get, post};
use axum::{Router, middleware};

use crate::app::App;

pub use local::LocalUser;
pub(crate) use local::{LocalConsole, check_host};
use refusal::Refusal;
pub(crate) use users::Console;

/// The console's routes.
pub(crate) fn routes(app: &App) -> Router<App> {
    Router::new()
        .nest("/console/api", api(app))
        .route("/console", get(files::moved))
        .route("/console/", get(files::serve))
        .route("/console/{*path}", get(files::serve))
}

fn api(app: &App) -> Router<App> {
    Router::new()
        .route("/me", get(me::me))
        .route("/link", post(local::open_link))
        .route("/accounts", get(accounts::list))
        .route("/explain", get(me::explain))
        .route("/brokers", get(brokers::list))
        .route("/ns/{ns}/storage", get(storage::list))
        .route("/cluster", get(cluster::show))
        .route("/health", get(cluster::health))
        .route("/outage", get(cluster::outage))
        .route("/kafka/groups", get(kafka::list))
        .merge(of_streams())
        .merge(of_caches())
        .merge(of_groups())
        // Give unknown API paths their own route. A fallback handler would never run, because the route that serves
        // the console's files matches every other path below `/console`.
        .route(
            "/{*rest}",
            any(|| async { Refusal::not_found("the console's API has no such path") }),
        )
        .layer(DefaultBodyLimit::max(limits::BODY_BYTES))
        .layer(middleware::from_fn_with_state(app.clone(), caller::guard))
        .layer(middleware::from_fn(refusal::finish))
}

fn of_streams() -> Router<App> {
    Router::new()
        .route(
            "/ns/{ns}/streams",
            get(streams::list).post(manage::create_stream),
        )
        .route(
            "/ns/{ns}/streams/{stream}",
            get(streams::one)
                .patch(manage::change_stream)
                .delete(manage::delete_stream),
        )
        .route(
            "/ns/{ns}/streams/{stream}/records",
            get(records::page).post(publish::publish),
        )
        .route(
            "/ns/{ns}/streams/{stream}/records/{offset}",
            get(records::one),
        )
        .route("/ns/{ns}/streams/{stream}/copies", get(cluster::copies))
        .route("/ns/{ns}/streams/{stream}/scheduled", get(scheduled::list))
        .route(
            "/ns/{ns}/streams/{stream}/scheduled/run",
            post(scheduled::run),
        )
        .route(
            "/ns/{ns}/streams/{stream}/scheduled/cancel",
            post(scheduled::cancel),
        )
        .route(
            "/ns/{ns}/streams/{stream}/transactions",
            get(transactions::list),
        )
        .route("/ns/{ns}/streams/{stream}/search", get(search::search))
        .route("/ns/{ns}/streams/{stream}/tail", get(tail::tail))
}

fn of_caches() -> Router<App> {
    Router::new()
        .route(
            "/ns/{ns}/caches",
            get(caches::list).post(manage::create_cache),
        )
        .route(
            "/ns/{ns}/caches/{cache}",
            get(caches::one)
                .patch(manage::change_cache)
                .delete(manage::delete_cache),
        )
        .route("/ns/{ns}/caches/{cache}/keys", get(entries::keys))
        .route(
            "/ns/{ns}/caches/{cache}/entry",
            get(entries::get).put(entries::put).delete(entries::delete),
        )
        .route("/ns/{ns}/caches/{cache}/counters", get(entries::counters))
        .route("/ns/{ns}/caches/{cache}/history", get(cache_watch::history))
        .route("/ns/{ns}/caches/{cache}/watch", get(cache_watch::watch))
        .route(
            "/ns/{ns}/caches/{cache}/counter",
            get(entries::counter).post(entries::add),
        )
}

fn of_groups() -> Router<App> {
    let group = "/ns/{ns}/groups/{stream}/{group}";
    let below = |rest: &str| format!("{group}{rest}");
    Router::new()
        .route("/ns/{ns}/groups", get(groups::list))
        .route(group, get(groups::one))
        .route(&below("/jobs"), get(jobs::list))
        .route(&below("/jobs/counts"), get(jobs::counts))
        .route(&below("/jobs/retry"), post(jobs::retry))
        .route(&below("/jobs/cancel"), post(jobs::cancel))
        .route(&below("/pause"), get(jobs::pause).put(jobs::set_pause))
        .route(&below("/members"), get(groups::members))
        .route(&below("/plan"), get(group_offsets::plan))
        .route(
            &below("/policy"),
            get(retry_policy::get)
                .put(retry_policy::set)
                .delete(retry_policy::reset),
        )
        .route(&below("/seek"), post(group_offsets::seek))
        .route(&below("/settings"), get(group_settings::get))
        .route(&below("/letters/search"), get(dead_letters::search))
        .route(&below("/letters"), get(dead_letters::list))
        .route(&below("/letters/{offset}"), get(dead_letters::one))
        .route(&below("/letters/redrive"), post(dead_letters::redrive))
        .route(&below("/letters/discard"), post(dead_letters::discard))
}

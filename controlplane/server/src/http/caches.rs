//! The OpenAPI descriptions of the cache routes. Their handlers are in `streams_and_caches`.

use axum::Json;
use axum::http::StatusCode;
use felix_meta::http::Page;
use felix_meta::{CachePatch, CacheRecord, CacheSpec};

use super::body::Raw;
use super::error::Refusal;
use super::page::Paging;
use super::streams_and_caches::{Call, Kind, Record};

/// The caches on which the caller has any permission.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/caches", tag = "caches",
    params(("tenant_id" = String, Path), ("namespace" = String, Path),
        ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<CacheRecord>)))]
pub(crate) async fn list(call: Call, paging: Paging) -> Result<Json<Page<Record>>, Refusal> {
    call.list(Kind::Cache, &paging)
}

/// Creates a cache. Returns 200 if it already exists with these settings.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/caches", tag = "caches",
    params(("tenant_id" = String, Path), ("namespace" = String, Path)), request_body = CacheSpec,
    responses((status = 201, body = CacheRecord), (status = 200, body = CacheRecord)))]
pub(crate) async fn create(call: Call, body: Raw) -> Result<(StatusCode, Json<Record>), Refusal> {
    call.create(Kind::Cache, &body).await
}

/// One cache.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/caches/{cache}", tag = "caches",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("cache" = String, Path)),
    responses((status = 200, body = CacheRecord)))]
pub(crate) async fn get(call: Call) -> Result<Json<Record>, Refusal> {
    call.get(Kind::Cache)
}

/// Changes a cache.
#[utoipa::path(patch, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/caches/{cache}", tag = "caches",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("cache" = String, Path)),
    request_body = CachePatch, responses((status = 200, body = CacheRecord)))]
pub(crate) async fn update(call: Call, body: Raw) -> Result<Json<Record>, Refusal> {
    call.update(Kind::Cache, &body).await
}

/// Deletes a cache and its entries.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/caches/{cache}", tag = "caches",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("cache" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn delete(call: Call) -> Result<StatusCode, Refusal> {
    call.delete(Kind::Cache).await
}

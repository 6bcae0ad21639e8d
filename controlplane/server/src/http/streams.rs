//! The OpenAPI descriptions of the stream routes. Their handlers are in `streams_and_caches`.

use axum::Json;
use axum::http::StatusCode;
use felix_meta::http::Page;
use felix_meta::{StreamPatch, StreamRecord, StreamSpec};

use super::body::Raw;
use super::error::Refusal;
use super::page::Paging;
use super::streams_and_caches::{Call, Kind, Record};

/// The streams on which the caller has any permission.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/streams", tag = "streams",
    params(("tenant_id" = String, Path), ("namespace" = String, Path),
        ("limit" = Option<u32>, Query), ("cursor" = Option<String>, Query)),
    responses((status = 200, body = Page<StreamRecord>)))]
pub(crate) async fn list(call: Call, paging: Paging) -> Result<Json<Page<Record>>, Refusal> {
    call.list(Kind::Stream, &paging)
}

/// Creates a stream. Returns 200 if it already exists with these settings.
#[utoipa::path(post, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/streams", tag = "streams",
    params(("tenant_id" = String, Path), ("namespace" = String, Path)), request_body = StreamSpec,
    responses((status = 201, body = StreamRecord), (status = 200, body = StreamRecord)))]
pub(crate) async fn create(call: Call, body: Raw) -> Result<(StatusCode, Json<Record>), Refusal> {
    call.create(Kind::Stream, &body).await
}

/// One stream.
#[utoipa::path(get, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/streams/{stream}", tag = "streams",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("stream" = String, Path)),
    responses((status = 200, body = StreamRecord)))]
pub(crate) async fn get(call: Call) -> Result<Json<Record>, Refusal> {
    call.get(Kind::Stream)
}

/// Changes a stream. A new `retention` replaces the old one entirely; their fields are not merged.
#[utoipa::path(patch, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/streams/{stream}", tag = "streams",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("stream" = String, Path)),
    request_body = StreamPatch, responses((status = 200, body = StreamRecord)))]
pub(crate) async fn update(call: Call, body: Raw) -> Result<Json<Record>, Refusal> {
    call.update(Kind::Stream, &body).await
}

/// Deletes a stream and its records.
#[utoipa::path(delete, path = "/v1/tenants/{tenant_id}/namespaces/{namespace}/streams/{stream}", tag = "streams",
    params(("tenant_id" = String, Path), ("namespace" = String, Path), ("stream" = String, Path)),
    responses((status = 204)))]
pub(crate) async fn delete(call: Call) -> Result<StatusCode, Refusal> {
    call.delete(Kind::Stream).await
}

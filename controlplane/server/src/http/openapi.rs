//! The parts of the OpenAPI document that no single handler describes.

use serde_json::{Value, json};
use utoipa::{OpenApi, ToSchema};

use super::consistency;

/// A JSON Web Key Set.
#[derive(ToSchema)]
#[schema(as = Jwks)]
#[expect(
    dead_code,
    reason = "only provides the OpenAPI schema for felix_auth::Jwks"
)]
pub(crate) struct JwksDocument {
    /// All keys that verify tokens.
    keys: Vec<JwkDocument>,
}

/// A JSON Web Key.
#[derive(ToSchema)]
#[schema(as = Jwk)]
#[expect(
    dead_code,
    reason = "only provides the OpenAPI schema for felix_auth::Jwk"
)]
pub(crate) struct JwkDocument {
    /// `OKP`.
    kty: String,
    /// `Ed25519`.
    crv: String,
    /// `EdDSA`.
    alg: String,
    /// `sig`.
    #[schema(rename = "use")]
    key_use: String,
    /// Key id.
    kid: String,
    /// The public key in base64url.
    x: String,
}

/// An OpenAPI document.
#[derive(ToSchema)]
#[expect(dead_code, reason = "only provides the document's own schema")]
pub(crate) struct OpenApiDocument {
    /// The version of the OpenAPI specification, which defines the other fields.
    openapi: String,
}

#[derive(OpenApi)]
#[openapi(
    info(
        title = "Felix control plane",
        description = "Tenants, namespaces, streams, caches, keys and rules."
    ),
    components(schemas(felix_meta::http::ErrorBody))
)]
pub(super) struct Document;

/// Adds the parts that all operations share: the bearer scheme, the error body and the `consistency` parameter.
pub(super) fn complete(document: &utoipa::openapi::OpenApi) -> Value {
    let mut document = serde_json::to_value(document).unwrap_or_default();
    let bearer = json!({ "type": "http", "scheme": "bearer", "bearerFormat": "JWT" });
    if let Some(components) = document
        .get_mut("components")
        .and_then(Value::as_object_mut)
    {
        components.insert("securitySchemes".into(), json!({ "bearer": bearer }));
    }
    let refusal = json!({
        "description": "refused",
        "content": {
            "application/json": { "schema": { "$ref": "#/components/schemas/ErrorBody" } }
        }
    });
    let paths = document.get_mut("paths").and_then(Value::as_object_mut);
    for (method, operation) in paths
        .into_iter()
        .flat_map(serde_json::Map::values_mut)
        .filter_map(Value::as_object_mut)
        .flatten()
    {
        let Some(operation) = operation.as_object_mut() else {
            continue;
        };
        if method == "get" {
            let parameters = operation
                .entry("parameters")
                .or_insert_with(|| json!([]))
                .as_array_mut();
            parameters.into_iter().for_each(|all| {
                all.push(json!({
                    "name": consistency::PARAMETER, "in": "query", "required": false,
                    "schema": { "type": "string", "enum": consistency::VALUES },
                    "description": "whether to read this instance's state or the newest state",
                }));
            });
        }
        if let Some(responses) = operation
            .get_mut("responses")
            .and_then(Value::as_object_mut)
        {
            responses.insert("default".into(), refusal.clone());
        }
        operation
            .entry("security")
            .or_insert_with(|| json!([{ "bearer": [] }]));
    }
    document
}

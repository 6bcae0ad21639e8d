//! This program's error type. Hosts exchange it as JSON, and it maps to the same exit statuses as `felixctl` uses.

use std::process::ExitCode;

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use felix_model::{NodeId, Remedy, for_people};
use serde::{Deserialize, Serialize};

/// The code that refuses a removed host. The control plane refuses its broker with the same one.
pub(crate) const REMOVED: &str = "removed";

#[derive(Debug, Serialize, Deserialize, thiserror::Error)]
#[error("{message} ({code})")]
pub(crate) struct Failure {
    #[serde(skip)]
    pub(crate) status: StatusCode,
    pub(crate) code: String,
    pub(crate) message: String,
}

impl Failure {
    fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self {
            status,
            code: code.to_owned(),
            message: message.into(),
        }
    }

    pub(crate) fn invalid(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "invalid_request", message)
    }

    pub(crate) fn refused(code: &str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::FORBIDDEN, code, message)
    }

    pub(crate) fn conflict(code: &str, message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, code, message)
    }

    pub(crate) fn unknown_host(name: &str) -> Self {
        Self::invalid(format!(
            "the cluster has no host named {name}; {}",
            Remedy::ListBrokers
        ))
    }

    pub(crate) fn removed(name: &NodeId) -> Self {
        let message = format!(
            "host {name} was removed, so its records cannot return; to bring it back, stop it, empty its directory, {} on a member, and join without --keep-data",
            Remedy::InviteAgain {
                host: name.as_str()
            }
        );
        Self::conflict(REMOVED, message)
    }

    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", message)
    }

    pub(crate) fn failed(error: impl std::fmt::Display) -> Self {
        Self::new(
            StatusCode::INTERNAL_SERVER_ERROR,
            "failed",
            error.to_string(),
        )
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(match self.status.as_u16() {
            400 => 2,
            401 | 403 => 4,
            503 => 5,
            409 => 7,
            _ => 1,
        })
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let failure = Self {
            message: for_people(self.message),
            ..self
        };
        (failure.status, Json(failure)).into_response()
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error)
    }
}

impl From<rcgen::Error> for Failure {
    fn from(error: rcgen::Error) -> Self {
        Self::failed(format!("cannot create a certificate: {error}"))
    }
}

impl From<felix_controlplane::WriteFailed> for Failure {
    fn from(error: felix_controlplane::WriteFailed) -> Self {
        Self::unavailable(error.to_string())
    }
}

impl From<reqwest::Error> for Failure {
    fn from(error: reqwest::Error) -> Self {
        let first: &dyn std::error::Error = &error;
        let causes = std::iter::successors(Some(first), |error| error.source());
        Self::unavailable(
            causes
                .map(ToString::to_string)
                .collect::<Vec<_>>()
                .join(": "),
        )
    }
}

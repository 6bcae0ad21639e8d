//! The error of a development node.

/// Why a development node did not start or stop.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub struct Failure {
    /// The kind of failure, which decides the exit status.
    pub kind: FailureKind,
    /// The error message.
    pub message: String,
    /// Advice for the user.
    pub hint: Option<String>,
}

/// The cause of a [`Failure`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailureKind {
    /// An argument or a setting is invalid.
    Usage,
    /// Another process holds a port or directory, or a required process is not running.
    Conflict,
    /// Anything else.
    Other,
}

impl Failure {
    pub(crate) fn new(kind: FailureKind, message: impl Into<String>) -> Self {
        Self {
            kind,
            message: message.into(),
            hint: None,
        }
    }

    pub(crate) fn usage(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Usage, message)
    }

    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Self::new(FailureKind::Other, message)
    }

    pub(crate) fn with_hint(mut self, hint: impl Into<String>) -> Self {
        self.hint = Some(hint.into());
        self
    }

    /// Converts the error of a server that did not start. It is a conflict if the message contains "in use", which
    /// every server says when its port or directory is taken.
    fn of_server(message: String) -> Self {
        if !message.contains("in use") {
            return Self::failed(message);
        }
        Self::new(FailureKind::Conflict, message).with_hint(
            "another node may be running; --port-base moves the ports, --data-dir the directory",
        )
    }
}

impl From<std::io::Error> for Failure {
    fn from(error: std::io::Error) -> Self {
        Self::failed(error.to_string())
    }
}

impl From<felix_host::BrokerFailed> for Failure {
    fn from(error: felix_host::BrokerFailed) -> Self {
        Self::of_server(error.to_string())
    }
}

pub(crate) fn start_failed(what: &str, error: &dyn std::error::Error) -> Failure {
    Failure::of_server(format!("{what} cannot start: {error}"))
}

//! Renews a process's own credential for the control plane, before it expires and when it is refused.
//!
//! A refresh token works only once, so its successor is written to disk before the new token is used. A refused renewal
//! is logged as an error and changes nothing else: the process keeps using its copy of the catalogue.

use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use felix_auth::Secret;
use felix_meta::http::Hidden;
use felix_process::text::read_secret;
use parking_lot::Mutex;
use tokio::time::{Instant, sleep};

use crate::call::{BadEndpoint, CallFailed};
use crate::exchange::Exchanger;
use crate::held::Held;
use crate::limits::CREDENTIAL_LOOK_INTERVAL;
use crate::token::TokenSource;
use crate::trust::Trust;

/// How long to wait for new credentials before a refused refresh token is tried again.
const REPLACEMENT_WAIT: Duration = Duration::from_secs(60);

/// A credential that is kept fresh.
#[derive(Debug)]
pub struct Credential {
    held: Held,
    files: CredentialFiles,
    exchanger: Exchanger,
    /// The source of retry keys. A spent refresh token is refused without its key.
    secret: Option<Secret>,
    unsaved: Mutex<Option<Unsaved>>,
    /// The token that the token file held when it was last read.
    given: Mutex<Option<String>>,
}

/// A refresh token that could not be written to its file.
#[derive(Clone, Debug)]
struct Unsaved {
    /// The spent token that is still in the file.
    in_file: Hidden,
    next: Hidden,
}

/// The files that hold a credential.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CredentialFiles {
    /// The refresh token. Each renewal replaces it.
    pub refresh: PathBuf,
    /// The token file, if any. It is never written. If the refresh token is refused, a new token in this file is used.
    pub token: Option<PathBuf>,
}

/// The outcome of one renewal, for metrics.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum CredentialEvent {
    /// The token was replaced.
    Renewed,
    /// The renewal failed, or was refused.
    Failed,
}

/// The credentials that a process is configured with.
#[derive(Clone, Debug, Default)]
pub struct Given {
    /// The token. The caller may replace it later.
    pub token: Option<Held>,
    /// The file that holds the token, used if `token` is `None`.
    pub token_file: Option<PathBuf>,
    /// The file that holds its refresh token.
    pub refresh_token_file: Option<PathBuf>,
}

/// Why a process's credentials cannot be used. Nothing was sent.
#[derive(Debug, thiserror::Error)]
pub enum NoCredential {
    /// The token file cannot be read.
    #[error("{}: {source}", file.display())]
    File {
        file: PathBuf,
        source: std::io::Error,
    },
    /// A refresh token was given without a token.
    #[error(
        "a refresh token was given without a token; give the token too, because it names the tenant"
    )]
    NoToken,
    /// The token does not name a tenant.
    #[error("the token is invalid: {0}")]
    Token(#[from] felix_auth::TokenRefused),
    /// The control plane's address or the trusted roots cannot be used.
    #[error(transparent)]
    Endpoint(#[from] BadEndpoint),
}

impl Given {
    /// The token source for calls, and a [`Credential`] that renews it if there is a refresh token. Without a refresh
    /// token, the caller or the writer of the token file must renew the token.
    pub fn source(
        self,
        url: &str,
        trust: &Trust,
    ) -> Result<(TokenSource, Option<Credential>), NoCredential> {
        for file in self.exposed_files() {
            tracing::warn!(file = %file.display(), "every user of this machine can read this credential; run `chmod 600` on it");
        }
        let Some(refresh) = self.refresh_token_file else {
            let source = match (self.token, self.token_file) {
                (Some(held), _) => TokenSource::Held(held),
                (None, Some(file)) => TokenSource::file(file),
                (None, None) => TokenSource::None,
            };
            return Ok((source, None));
        };
        let held = match (self.token, &self.token_file) {
            (Some(held), _) => held,
            (None, Some(file)) => {
                let read = read_secret(file).map_err(|source| NoCredential::File {
                    file: file.clone(),
                    source,
                })?;
                Held::new(&read)
            }
            (None, None) => return Err(NoCredential::NoToken),
        };
        let tenant = felix_auth::claimed_tenant(&held.token())?;
        let exchanger = Exchanger::with_trust(url, tenant, trust)?;
        let files = CredentialFiles {
            refresh,
            token: self.token_file,
        };
        let credential = Credential::new(held.clone(), files, exchanger);
        Ok((TokenSource::Held(held), Some(credential)))
    }

    /// The credential files that every user can read. They cause only a warning, because Kubernetes mounts secrets that
    /// way by default.
    fn exposed_files(&self) -> impl Iterator<Item = &PathBuf> {
        let files = self.token_file.iter().chain(&self.refresh_token_file);
        files.filter(|file| {
            file.metadata()
                .is_ok_and(|found| found.permissions().mode() & 0o004 != 0)
        })
    }
}

/// Why a renewal failed.
#[derive(Debug, thiserror::Error)]
enum NotRenewed {
    /// The refresh token's file cannot be read or written.
    #[error("{file}: {source}")]
    File {
        file: PathBuf,
        source: std::io::Error,
    },
    /// The call to the control plane failed.
    #[error(transparent)]
    Call(#[from] CallFailed),
}

impl NotRenewed {
    /// Whether the control plane refused the refresh token itself.
    const fn is_final(&self) -> bool {
        matches!(
            self,
            Self::Call(CallFailed::Refused {
                status: 400 | 401 | 403 | 404,
                ..
            })
        )
    }
}

impl Credential {
    /// Creates a credential that renews the token in `held`.
    #[must_use]
    pub fn new(held: Held, files: CredentialFiles, exchanger: Exchanger) -> Self {
        Self {
            held,
            files,
            exchanger,
            secret: Secret::generate().ok(),
            unsaved: Mutex::default(),
            given: Mutex::default(),
        }
    }

    /// Renews the token now if two thirds of its lifetime have passed, so that a process can start after a long
    /// downtime. A failure is ignored, because the token may still be valid.
    pub async fn freshen(&self, report: impl Fn(CredentialEvent)) {
        if self.held.is_due() {
            self.renew_now(report).await;
        }
    }

    /// Renews the token regardless of its age, for a process whose first call was refused. Returns whether it
    /// succeeded.
    pub async fn renew_now(&self, report: impl Fn(CredentialEvent)) -> bool {
        self.renew_and_report(&report).await.is_ok()
    }

    /// Keeps renewing the token until the future is dropped.
    pub async fn keep(self, report: impl Fn(CredentialEvent)) {
        // Remember the file's initial token, so that a replacement can be recognised.
        let given = self.read_token().await;
        *self.given.lock() = given;
        let this = &self;
        let report = &report;
        let renew = || async move {
            match this.renew_and_report(report).await {
                Ok(()) => true,
                Err(None) => false,
                Err(Some(spent)) => this.wait_for_replacement(&spent).await,
            }
        };
        self.held.keep_fresh(renew).await;
    }

    /// Tries one renewal and reports the outcome. If the refresh token was refused permanently, the error contains the
    /// token in the file.
    async fn renew_and_report(
        &self,
        report: &impl Fn(CredentialEvent),
    ) -> Result<(), Option<String>> {
        let Err((error, spent)) = self.renew().await else {
            report(CredentialEvent::Renewed);
            tracing::info!("the credential for the control plane was renewed");
            return Ok(());
        };
        report(CredentialEvent::Failed);
        if !error.is_final() {
            tracing::warn!(%error, "the credential for the control plane was not renewed; trying again");
            return Err(None);
        }
        tracing::error!(
            %error,
            file = %self.files.refresh.display(),
            "the control plane refuses to renew the credential; put a new refresh token into the file. Until then, \
             this process uses its last copy of the catalogue"
        );
        Err(Some(spent))
    }

    /// Waits for a new token or refresh token in the files. Returns `true` if it adopted a new token.
    ///
    /// The wait is limited, because the refusal may have come from one instance whose clock is wrong.
    async fn wait_for_replacement(&self, spent: &str) -> bool {
        let began = Instant::now();
        while began.elapsed() < REPLACEMENT_WAIT {
            let token = self.read_token().await;
            let fresh = token.filter(|token| self.given.lock().as_ref() != Some(token));
            if let Some(token) = fresh {
                self.held.replace(&token);
                *self.given.lock() = Some(token);
                tracing::info!("found a new token for the control plane in the token file");
                return true;
            }
            let refresh = read(&self.files.refresh).await.ok();
            if refresh.is_some_and(|refresh| refresh != spent) {
                return false;
            }
            sleep(CREDENTIAL_LOOK_INTERVAL).await;
        }
        false
    }

    async fn renew(&self) -> Result<(), (NotRenewed, String)> {
        let unsaved = self.unsaved.lock().clone();
        let (in_file, refresh) = match (read(&self.files.refresh).await, unsaved) {
            (Ok(found), Some(unsaved)) if found == unsaved.in_file.0 => (found, unsaved.next.0),
            (Ok(found), _) => (found.clone(), found),
            (Err(_), Some(unsaved)) => (unsaved.in_file.0, unsaved.next.0),
            (Err(error), None) => return Err((error, String::new())),
        };
        let retry_key = self.retry_key(&refresh).await;
        let renewed = self
            .exchanger
            .renew_with_key(&refresh, retry_key.as_deref())
            .await;
        let renewed = renewed.map_err(|error| (error.into(), in_file.clone()))?;
        if let Some(next) = renewed.refresh_token {
            self.save(in_file, next).await;
        }
        self.held.replace(&renewed.felix_token);
        Ok(())
    }

    /// The key stays in a file until the answer is saved, so that a restarted process can repeat the renewal.
    async fn retry_key(&self, refresh: &str) -> Option<String> {
        let file = self.retry_file();
        let new = self.secret.as_ref()?.derive(refresh.as_bytes()).digest();
        if let Ok(saved) = read(&file).await
            && saved.len() == new.len()
            && saved.bytes().all(|it| it.is_ascii_hexdigit())
        {
            return Some(saved);
        }
        if let Err(error) = write(&file, new.clone()).await {
            tracing::warn!(%error, "cannot save the retry key; a restart during this renewal will need a new refresh token");
        }
        Some(new)
    }

    fn retry_file(&self) -> PathBuf {
        let mut name = self.files.refresh.clone().into_os_string();
        name.push(".retry");
        name.into()
    }

    async fn save(&self, in_file: String, next: String) {
        *self.unsaved.lock() = Some(Unsaved {
            in_file: Hidden(in_file),
            next: Hidden(next.clone()),
        });
        match write(&self.files.refresh, next).await {
            Ok(()) => {
                *self.unsaved.lock() = None;
                // If the file stays, the next renewal uses the same key, which does no harm.
                let file = self.retry_file();
                let _ = tokio::task::spawn_blocking(|| std::fs::remove_file(file)).await;
            }
            Err(error) => tracing::error!(
                %error,
                "cannot save the next refresh token, so it is kept in memory only; a restart may need a new one"
            ),
        }
    }

    async fn read_token(&self) -> Option<String> {
        read(self.files.token.as_deref()?).await.ok()
    }
}

async fn write(file: &Path, secret: String) -> Result<(), NotRenewed> {
    let path = file.to_owned();
    let writing = tokio::task::spawn_blocking(move || write_private(&path, secret.as_bytes()));
    let written = writing.await.map_err(std::io::Error::other).flatten();
    written.map_err(|source| NotRenewed::File {
        file: file.to_owned(),
        source,
    })
}

async fn read(file: &Path) -> Result<String, NotRenewed> {
    let path = file.to_owned();
    let reading = tokio::task::spawn_blocking(move || read_secret(&path));
    let text = reading.await.map_err(std::io::Error::other).flatten();
    text.map_err(|source| NotRenewed::File {
        file: file.to_owned(),
        source,
    })
}

/// Replaces a file atomically and durably with a secret that only the owner can read.
fn write_private(file: &Path, bytes: &[u8]) -> std::io::Result<()> {
    use std::os::unix::fs::OpenOptionsExt as _;
    let beside = file.with_extension("next");
    let mut options = std::fs::OpenOptions::new();
    options.write(true).create(true).truncate(true).mode(0o600);
    let mut writing = options.open(&beside)?;
    writing.set_permissions(std::os::unix::fs::PermissionsExt::from_mode(0o600))?;
    writing.write_all(bytes)?;
    writing.sync_all()?;
    std::fs::rename(&beside, file)?;
    let directory = file
        .parent()
        .filter(|parent| !parent.as_os_str().is_empty());
    std::fs::File::open(directory.unwrap_or_else(|| Path::new(".")))?.sync_all()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_world_readable_credential_is_reported_until_it_is_rewritten() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("refresh");
        let given = Given {
            token: None,
            token_file: Some(directory.path().join("absent")),
            refresh_token_file: Some(file.clone()),
        };
        std::fs::write(&file, "spent").unwrap();
        for (mode, exposed) in [(0o600, 0), (0o640, 0), (0o644, 1)] {
            std::fs::set_permissions(&file, std::fs::Permissions::from_mode(mode)).unwrap();
            assert_eq!(given.exposed_files().count(), exposed, "{mode:o}");
        }
        write_private(&file, b"next").unwrap();
        assert_eq!(given.exposed_files().count(), 0);
    }

    #[test]
    fn the_next_refresh_token_replaces_the_old_one_with_mode_0600() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("refresh");
        std::fs::write(&file, "spent").unwrap();
        std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o644)).unwrap();
        write_private(&file, b"next").unwrap();
        assert_eq!(std::fs::read_to_string(&file).unwrap(), "next");
        let mode = std::fs::metadata(&file).unwrap().permissions().mode();
        assert_eq!(mode & 0o777, 0o600);
        assert_eq!(std::fs::read_dir(directory.path()).unwrap().count(), 1);
    }
}

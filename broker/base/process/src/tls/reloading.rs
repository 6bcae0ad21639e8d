//! Keeps a value that is built from TLS files up to date while the process runs.

use std::fmt::{self, Display};
use std::hash::{DefaultHasher, Hash as _, Hasher as _};
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use parking_lot::{Mutex, RwLock};

use super::pem::read_bytes;

/// How often the files are checked for changes.
pub const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

/// A value that is rebuilt when the contents of its files change. Open connections keep the value that they started
/// with.
///
/// A separate thread reads the files, so a slow mount never delays a handshake. The thread ends when this is
/// dropped.
pub struct Reloading<T> {
    shared: Arc<ReloadState<T>>,
    _stop: mpsc::Sender<()>,
}

struct ReloadState<T> {
    files: Vec<PathBuf>,
    build: Box<dyn Fn() -> Result<T, String> + Send + Sync>,
    current: RwLock<T>,
    /// A hash of the files from which `current` was built.
    built_from: Mutex<u64>,
}

impl<T: Clone + Send + Sync + 'static> Reloading<T> {
    /// Builds the value, and starts watching `files`. Without files it never changes.
    pub fn new<E: Display>(
        files: Vec<PathBuf>,
        build: impl Fn() -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let shared = Arc::new(ReloadState {
            built_from: Mutex::new(hash(&files)),
            current: RwLock::new(build()?),
            build: Box::new(move || build().map_err(|error| error.to_string())),
            files,
        });
        let (stop, stopped) = mpsc::channel();
        if !shared.files.is_empty() {
            let shared = Arc::clone(&shared);
            let watch = move || {
                while stopped.recv_timeout(RELOAD_INTERVAL) == Err(RecvTimeoutError::Timeout) {
                    shared.reload();
                }
            };
            let thread = std::thread::Builder::new().name("tls-reload".into());
            if let Err(error) = thread.spawn(watch) {
                tracing::error!(%error, "cannot watch the TLS files; a renewed certificate needs a restart");
            }
        }
        Ok(Self {
            shared,
            _stop: stop,
        })
    }

    /// The value for the next connection.
    #[must_use]
    pub fn get(&self) -> T {
        self.shared.current.read().clone()
    }

    /// Checks the files now. Blocking.
    pub fn reload(&self) {
        self.shared.reload();
    }
}

impl<T> ReloadState<T> {
    /// Rebuilds the value if the files have changed. A failure is retried at the next check, because a certificate and
    /// its key are seldom replaced at the same instant.
    fn reload(&self) {
        let mut built_from = self.built_from.lock();
        let contents = hash(&self.files);
        if contents == *built_from {
            return;
        }
        match (self.build)() {
            Ok(value) => {
                *self.current.write() = value;
                *built_from = contents;
                tracing::info!(files = ?self.files, "loaded the renewed certificate");
            }
            Err(error) => {
                tracing::error!(%error, "cannot load the changed TLS files; keeping the old certificate");
            }
        }
    }
}

fn hash(files: &[PathBuf]) -> u64 {
    let mut hasher = DefaultHasher::new();
    for file in files {
        read_bytes(file).ok().hash(&mut hasher);
    }
    hasher.finish()
}

impl<T> fmt::Debug for Reloading<T> {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        out.debug_struct("Reloading")
            .field("files", &self.shared.files)
            .finish_non_exhaustive()
    }
}

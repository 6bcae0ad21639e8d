//! Answers a request for a backup with a tar archive of a fresh copy.

use std::io::{self, BufWriter, Write};
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::response::{IntoResponse as _, Response};
use futures_util::{StreamExt as _, stream};
use tokio::sync::{Semaphore, mpsc};

const CHUNK_BYTES: usize = 256 * 1024;
/// A download that stalls for this long is cancelled, because other downloads may be waiting for its slot. It is longer
/// than a backup waits for its store.
const STALL_TIME: Duration = Duration::from_secs(20 * 60);

/// Limits the copies that exist at once, because each uses disk space.
static COPIES: Semaphore = Semaphore::const_new(2);

/// Runs `copy` into a new directory inside `staging`, sends that directory as a tar archive, and then removes it.
///
/// # Errors
/// The directory cannot be made, or `copy` fails.
pub async fn send_archive<F, E>(
    staging: &Path,
    copy: impl FnOnce(PathBuf) -> F,
) -> io::Result<Result<Response, E>>
where
    F: Future<Output = Result<(), E>> + Send + 'static,
    E: Send + 'static,
{
    let turn = COPIES.acquire().await.map_err(io::Error::other)?;
    let directory = tempfile::tempdir_in(staging)?;
    let copying = copy(directory.path().to_owned());
    // A copy cannot be cancelled, so its task keeps the directory even if the caller hangs up.
    let copied = tokio::spawn(async move { (copying.await, directory, turn) });
    let (copied, directory, turn) = copied.await?;
    Ok(copied.map(|()| {
        let (sender, mut receiver) = mpsc::channel(4);
        let packing = tokio::task::spawn_blocking(move || {
            let _turn = turn;
            let mut tar = tar::Builder::new(BufWriter::with_capacity(CHUNK_BYTES, Chunks(sender)));
            // Without times in the headers, an incremental backup recognises an archive that has not changed.
            tar.mode(tar::HeaderMode::Deterministic);
            tar.append_dir_all(".", directory.path())?;
            tar.into_inner()?.flush()
        });
        let chunks =
            stream::poll_fn(move |context| receiver.poll_recv(context).map(|chunk| chunk.map(Ok)));
        // An error aborts the response, so that a partial archive is never mistaken for a complete one.
        let end = stream::once(async { packing.await?.map(|()| Bytes::new()) });
        Body::from_stream(chunks.chain(end)).into_response()
    }))
}

struct Chunks(mpsc::Sender<Bytes>);

impl Write for Chunks {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let sending = self
            .0
            .send_timeout(Bytes::copy_from_slice(bytes), STALL_TIME);
        let sent = tokio::runtime::Handle::current().block_on(sending);
        sent.map(|()| bytes.len())
            .map_err(|_| io::ErrorKind::BrokenPipe.into())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

//! Tests whether the host's disk takes a write.

use std::fs::File;
use std::io::{self, ErrorKind, Write as _};
use std::time::{Duration, Instant};

use felix_meta::health::{DiskSpeed, HostProblem};
use tokio::sync::Mutex;
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::home::{self, Home};

/// How long a caller waits. The write goes on after that.
const WAIT: Duration = Duration::from_millis(500);

#[derive(Debug)]
pub(crate) struct DiskTest {
    home: Home,
    content: &'static [u8],
    /// The unfinished write. There is at most one, because each holds a thread while the disk hangs.
    underway: Mutex<Option<TestWrite>>,
}

#[derive(Debug)]
struct TestWrite {
    task: JoinHandle<io::Result<()>>,
    began: Instant,
}

impl DiskTest {
    /// A test that a full disk passes.
    pub(crate) fn new(home: &Home) -> Self {
        Self {
            home: home.clone(),
            content: b"",
            underway: Mutex::default(),
        }
    }

    /// A test that a full disk fails.
    pub(crate) fn with_space(home: &Home) -> Self {
        Self {
            content: b"\n",
            ..Self::new(home)
        }
    }

    pub(crate) async fn problem(&self) -> Option<HostProblem> {
        let mut underway = self.underway.lock().await;
        underway.take_if(|writing| writing.task.is_finished());
        let writing = underway.get_or_insert_with(|| {
            let home = self.home.clone();
            let content = self.content;
            TestWrite {
                task: spawn_blocking(move || write(&home, content)),
                began: Instant::now(),
            }
        });
        let Ok(written) = timeout(WAIT, &mut writing.task).await else {
            let speed = DiskSpeed {
                stalled_seconds: writing.began.elapsed().as_secs(),
                ..DiskSpeed::default()
            };
            return speed.stall();
        };
        *underway = None;
        let error = written.ok()?.err()?;
        // Running as the wrong user is no fault of the disk, and waiting does not end it.
        (error.kind() != ErrorKind::PermissionDenied).then(|| HostProblem::DiskFailed {
            error: error.to_string(),
        })
    }
}

fn write(home: &Home, content: &[u8]) -> io::Result<()> {
    // While the disk is unmounted for repair, its mount point would take the write.
    home.path(home::SETTINGS).metadata()?;
    let mut file = File::create(home.path(home::RUNNING_LOCK))?;
    file.write_all(content)?;
    file.sync_all()?;
    // Otherwise the next test would find room in this one's block.
    file.set_len(0)
}

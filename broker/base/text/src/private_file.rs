//! Writes files that hold secrets.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write as _};
use std::path::Path;

/// Atomically writes a file that only its owner may read. It writes and flushes a temporary file with a
/// random name, renames it over the old file, and flushes the directory.
///
/// # Errors
/// When any step fails. The old file is kept unless only the last flush failed.
pub fn write_private(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let directory = match file.parent() {
        Some(parent) if !parent.as_os_str().is_empty() => parent,
        _ => Path::new("."),
    };
    fs::create_dir_all(directory)?;
    let name = file.file_name().unwrap_or_default().to_string_lossy();
    let temporary = directory.join(format!(".{name}.{:016x}", random()?));
    let written = write_new(&temporary, bytes).and_then(|()| fs::rename(&temporary, file));
    if let Err(error) = written {
        // Report the first error. If this cleanup fails, only an unused file remains.
        let _ = fs::remove_file(&temporary);
        return Err(error);
    }
    match File::open(directory)?.sync_all() {
        // Some network file systems cannot sync a directory.
        Err(error)
            if matches!(
                error.kind(),
                io::ErrorKind::InvalidInput | io::ErrorKind::Unsupported
            ) =>
        {
            Ok(())
        }
        synced => synced,
    }
}

fn write_new(file: &Path, bytes: &[u8]) -> io::Result<()> {
    let mut options = OpenOptions::new();
    options.write(true).create_new(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    let mut file = options.open(file)?;
    file.write_all(bytes)?;
    file.sync_all()
}

fn random() -> io::Result<u64> {
    getrandom::u64().map_err(|error| io::Error::other(error.to_string()))
}

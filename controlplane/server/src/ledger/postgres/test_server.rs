//! Runs a PostgreSQL server from the Debian package for one test, with its own directory and socket. The server ends
//! with the test, even if the test is killed.

use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use tempfile::TempDir;

/// The maximum number of polls while waiting for a server.
const ASKS: usize = 1200;

/// A server, running or killed.
#[derive(Debug)]
pub(crate) struct TestServer {
    /// A wrapper process that stops the server when the wrapper's stdin closes. That also happens if the test is
    /// killed.
    keeper: Option<Child>,
    dir: TempDir,
    programs: PathBuf,
    /// The user that runs the server if the test runs as root.
    user: Option<u32>,
    /// The TCP address on which it listens in addition to its socket.
    address: String,
}

impl TestServer {
    /// Starts a server, or prints `SKIPPED` if PostgreSQL is not installed.
    pub(crate) fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            eprintln!(
                "SKIPPED: no PostgreSQL on this machine (Debian package `postgresql`); nothing about it was tested"
            );
            return None;
        };
        let mut server = Self::new(programs);
        let data = server.data();
        let mut initdb = server.program("initdb");
        initdb.args(["--auth=trust", "--username=felix", "--encoding=UTF8"]);
        initdb.args(["--locale=C", "--no-sync", "-D"]).arg(&data);
        must(&mut initdb);
        server.resume();
        Some(server)
    }

    fn new(programs: PathBuf) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let user = (number("-u", None) == 0).then(|| number("-u", Some("postgres")));
        // Let clients of any user reach the socket.
        std::fs::set_permissions(dir.path(), PermissionsExt::from_mode(0o755)).unwrap();
        chown(dir.path(), user, None).unwrap();
        Self {
            keeper: None,
            dir,
            programs,
            user,
            address: String::new(),
        }
    }

    fn data(&self) -> PathBuf {
        self.dir.path().join("data")
    }

    /// Returns the host, escaped for a URL.
    pub(crate) fn host(&self) -> String {
        let path = self.dir.path().to_str().unwrap();
        path.replace('/', "%2F")
    }

    /// Creates a database and returns its URL.
    pub(crate) fn database(&self, name: &str) -> String {
        self.sql("postgres", &format!("CREATE DATABASE {name}"));
        self.url(name)
    }

    /// The URL of a database.
    pub(crate) fn url(&self, name: &str) -> String {
        format!("postgres://felix@{}/{name}", self.host())
    }

    /// Runs statements and returns their output.
    pub(crate) fn sql(&self, database: &str, statements: &str) -> String {
        let mut psql = self.program("psql");
        psql.args(["-qtAX", "-v", "ON_ERROR_STOP=1", "-U", "felix", "-h"]);
        psql.arg(self.dir.path())
            .args(["-d", database, "-c", statements]);
        must(&mut psql)
    }

    /// Kills the server with `SIGKILL`, so that it cannot shut down cleanly.
    pub(crate) fn kill(&mut self) {
        let text = std::fs::read_to_string(self.data().join("postmaster.pid")).unwrap();
        let server = text.lines().next().unwrap();
        // Backends would keep answering briefly without the postmaster, so kill them too. Stop the postmaster first, so
        // that it starts no new ones.
        signal("-STOP", &[server]);
        // Until the signal takes effect, the server still starts and reaps children.
        wait_until(|| state(server) == Some('T'));
        let children = format!("/proc/{server}/task/{server}/children");
        let children = std::fs::read_to_string(children).unwrap();
        let children: Vec<&str> = children.split_whitespace().collect();
        signal("-KILL", &children);
        signal("-KILL", &[server]);
        self.gone();
        for child in children {
            wait_until(|| matches!(state(child), None | Some('Z' | 'X')));
        }
    }

    /// Starts or restarts the server, and waits until it accepts connections.
    pub(crate) fn resume(&mut self) {
        let mut keeper = Command::new("sh");
        keeper.args(["-c", KEEPER, "keeper"]);
        keeper.arg(self.programs.join("postgres"));
        keeper
            .arg("-D")
            .arg(self.data())
            .arg("-k")
            .arg(self.dir.path());
        keeper.args(["-c", &format!("listen_addresses={}", self.address)]);
        keeper.args(["-c", "wal_level=replica"]);
        // Tests kill processes, not the machine, so written data survives without fsync. With fsync on, recovery syncs
        // every file first, which on a busy disk takes longer than the ledger's timeout.
        keeper.args(["-c", "fsync=off"]);
        keeper.args(["-c", "max_connections=50", "-c", "shared_buffers=16MB"]);
        let log = std::fs::File::options()
            .create(true)
            .append(true)
            .open(self.dir.path().join("log"))
            .unwrap();
        keeper
            .stdin(Stdio::piped())
            .stdout(Stdio::null())
            .stderr(log);
        self.keeper = Some(self.as_its_user(&mut keeper).spawn().unwrap());
        let ready = (0..ASKS).any(|_| {
            let mut ask = self.program("pg_isready");
            ask.args(["-q", "-t", "1", "-h"]).arg(self.dir.path());
            ask.status().unwrap().success() || pause()
        });
        let log = std::fs::read_to_string(self.dir.path().join("log"));
        assert!(ready, "the server did not start: {log:?}");
    }

    /// Starts a streaming standby of this server.
    pub(crate) fn standby(&self) -> Self {
        let mut standby = Self::new(self.programs.clone());
        let mut copy = standby.program("pg_basebackup");
        copy.args([
            "-R",
            "-X",
            "stream",
            "--no-sync",
            "-c",
            "fast",
            "-U",
            "felix",
            "-h",
        ]);
        copy.arg(self.dir.path()).arg("-D").arg(standby.data());
        must(&mut copy);
        standby.resume();
        standby
    }

    /// PgBouncer in front of this server, or `None` if it is not installed.
    pub(crate) fn pgbouncer(&self) -> Option<Self> {
        const PROGRAM: &str = "/usr/sbin/pgbouncer";
        if !Path::new(PROGRAM).exists() {
            eprintln!("SKIPPED: PgBouncer is not installed (Debian package `pgbouncer`)");
            return None;
        }
        let mut pooler = Self::new(self.programs.clone());
        let settings = format!(
            "[databases]\n* = host={} user=felix\n[pgbouncer]\nunix_socket_dir = {}\nlisten_port = 5432\nauth_type = any\n",
            self.dir.path().display(),
            pooler.dir.path().display(),
        );
        std::fs::write(pooler.dir.path().join("pgbouncer.ini"), settings).unwrap();
        let mut keeper = Command::new("sh");
        // Stop PgBouncer with SIGKILL, because older versions ignore SIGQUIT when started in the background.
        let script = KEEPER.replace("-QUIT", "-KILL");
        keeper.args(["-c", &script, "keeper", PROGRAM, "pgbouncer.ini"]);
        keeper.stdin(Stdio::piped()).stderr(Stdio::null());
        pooler.keeper = Some(pooler.as_its_user(&mut keeper).spawn().unwrap());
        Some(pooler)
    }

    /// Restarts the server so that it also accepts TCP connections, with TLS only.
    pub(crate) fn encrypt(&mut self, address: &str, certificate: &str, key: &str) {
        self.gone();
        let rules = "local all all trust\nhostssl all all 127.0.0.0/8 trust\n";
        let files = [
            ("server.crt", certificate),
            ("server.key", key),
            ("pg_hba.conf", rules),
            ("postgresql.auto.conf", "ssl = on\n"),
        ];
        for (name, text) in files {
            let file = self.data().join(name);
            std::fs::write(&file, text).unwrap();
            std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600)).unwrap();
            chown(&file, self.user, None).unwrap();
        }
        self.address = address.to_owned();
        self.resume();
    }

    /// Makes commits wait for a synchronous standby.
    pub(crate) fn wait_for_standbys(&self) {
        self.sql(
            "postgres",
            "ALTER SYSTEM SET synchronous_standby_names = '*'",
        );
        self.sql("postgres", "SELECT pg_reload_conf()");
        // The reload is asynchronous, and commits start waiting for standbys only once the checkpointer has seen the
        // new setting. The checkpointer reads settings between checkpoints, so run two.
        wait_until(|| self.sql("postgres", "SHOW synchronous_standby_names") == "*");
        self.sql("postgres", "CHECKPOINT; CHECKPOINT");
    }

    /// Promotes a standby to primary.
    pub(crate) fn promote(&self) {
        self.sql("postgres", "SELECT pg_promote(true, 60)");
    }

    /// Stops the server and waits until it has exited, so that its files are free.
    fn gone(&mut self) {
        if let Some(mut keeper) = self.keeper.take() {
            drop(keeper.stdin.take());
            let _ = keeper.wait();
        }
    }

    fn program(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        self.as_its_user(&mut command);
        command
    }

    fn as_its_user<'a>(&self, command: &'a mut Command) -> &'a mut Command {
        if let Some(user) = self.user {
            command.uid(user).gid(number("-g", Some("postgres")));
        }
        command.current_dir(self.dir.path()).env("LC_ALL", "C")
    }
}

impl Drop for TestServer {
    fn drop(&mut self) {
        self.gone();
    }
}

/// Runs a program, asserts that it succeeds, and returns its output.
fn must(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let said = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {said}");
    String::from_utf8(output.stdout).unwrap().trim().to_owned()
}

fn signal(name: &str, processes: &[&str]) {
    if !processes.is_empty() {
        let status = Command::new("kill").arg(name).args(processes).status();
        assert!(status.unwrap().success(), "{name} {processes:?}");
    }
}

/// The state letter of a process, as `ps` shows it.
fn state(process: &str) -> Option<char> {
    let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    stat.rsplit(") ").next()?.chars().next()
}

#[track_caller]
fn wait_until(condition: impl Fn() -> bool) {
    assert!((0..ASKS).any(|_| condition() || pause()), "timed out");
}

/// A shell script that runs a server, stops it when stdin closes, and exits after the server does.
const KEEPER: &str = r#"
exec 3<&0
"$@" </dev/null 3<&- &
server=$!
(cat <&3 >/dev/null; kill -QUIT $server 2>/dev/null) &
exec 3<&-
wait $server
"#;

fn programs() -> Option<PathBuf> {
    let mut versions: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .ok()?
        .filter_map(|entry| Some(entry.ok()?.path().join("bin")))
        .filter(|programs| programs.join("initdb").exists())
        .collect();
    versions.sort_by_key(|programs| version(programs));
    versions.pop()
}

fn version(programs: &Path) -> u32 {
    let name = programs.parent().and_then(Path::file_name);
    let number = name.and_then(|name| name.to_str()?.parse().ok());
    number.unwrap_or(0)
}

/// Returns the user or group id of a named user, or of the current one.
fn number(kind: &str, user: Option<&str>) -> u32 {
    let output = Command::new("id").arg(kind).args(user).output().unwrap();
    let text = String::from_utf8(output.stdout).unwrap();
    text.trim().parse().unwrap()
}

/// Sleeps briefly and returns `false`, for use in polling loops.
fn pause() -> bool {
    std::thread::sleep(std::time::Duration::from_millis(25));
    false
}

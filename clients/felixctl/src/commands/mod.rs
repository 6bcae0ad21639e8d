//! Runs the commands once their arguments are parsed. Each group of commands has its own file.

mod auth;
mod backup;
mod broker;
mod cache;
mod cluster;
mod collection;
mod commit;
mod completions;
mod connect;
mod console;
mod context;
mod counter;
mod credential;
mod credentials_file;
mod doctor;
mod group;
mod held;
mod history;
mod identity;
mod launch;
mod login;
mod members;
mod namespace;
mod partial;
mod publish;
mod purge;
mod queue;
mod replication;
mod restore;
mod restore_one;
mod schedule;
mod shard;
mod stream;
mod stream_stats;
mod sub;
mod template;
mod tenant;
mod token;
mod transaction;
mod version;
mod whoami;

pub(crate) use collection::Collection;
pub(crate) use connect::builder as client_builder;
pub(crate) use credential::is_repeatable;
pub(crate) use history::name_store;
pub(crate) use sub::reading::seen;

use std::path::{Path, PathBuf};
use std::pin::Pin;
use std::time::Duration;

use crate::cli::{Command, ConnectionOptions, Global, GroupCommand};
use crate::contexts::Contexts;
use crate::exit::Failure;
use crate::output::Output;
use crate::settings::Settings;
use crate::surroundings::Surroundings;

/// The request timeout when `--timeout` is not given.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Everything a command needs to know besides its own arguments.
#[derive(Debug)]
pub struct App {
    /// The global flags.
    pub global: Global,
    /// The process's environment.
    pub surroundings: Surroundings,
    /// Prints the results.
    pub output: Output,
}

impl App {
    /// Runs one command. Ctrl-C ends it at once, unless the command handles the signal itself.
    ///
    /// # Errors
    /// The failure to show, with the exit status.
    pub async fn run(&self, command: Command) -> Result<(), Failure> {
        let listens = matches!(&command, Command::Group(GroupCommand::Consume(_)));
        let handles_signal = listens
            || matches!(
                command,
                Command::Dev(_)
                    | Command::DevBroker { .. }
                    | Command::Bench(_)
                    | Command::Pub(_)
                    | Command::Console(_)
            );
        // Box the future as `dyn`, so that it is compiled only once.
        let done: Pin<Box<dyn Future<Output = _>>> = Box::pin(self.dispatch(command));
        tokio::select! {
            done = done => done,
            _ = tokio::signal::ctrl_c(), if !handles_signal => Err(Failure::interrupted()),
        }
    }

    async fn dispatch(&self, command: Command) -> Result<(), Failure> {
        match command {
            Command::Dev(command) => crate::dev::run(self, &command).await,
            Command::DevBroker { plan } => crate::dev::run_broker(self, &plan).await,
            Command::Install(command) => crate::dev::install(self, &command).await,
            Command::Pub(command) => Box::pin(publish::run(self, &command)).await,
            Command::Sub(command) => sub::follow(self, &command).await,
            Command::Read(command) => sub::read(self, &command).await,
            Command::Stream(command) => stream::run(self, command).await,
            Command::History(command) => Box::pin(history::run(self, command)).await,
            Command::Tenant(command) => tenant::run(self, command).await,
            Command::Namespace(command) => namespace::run(self, command).await,
            Command::Cache(command) => cache::run(self, command).await,
            Command::Counter(command) => counter::run(self, &command).await,
            Command::Queue(command) => Box::pin(queue::run(self, &command)).await,
            Command::Group(command) => group::run(self, command).await,
            Command::Commit(command) => commit::run(self, &command).await,
            Command::State(command) => commit::state(self, &command).await,
            Command::Schedule(command) => schedule::run(self, &command).await,
            Command::Transaction(command) => Box::pin(transaction::run(self, &command)).await,
            Command::Pipeline(passed) => launch::pipeline(self, &passed.args),
            Command::Cluster(command) => cluster::run(self, command).await,
            Command::Console(command) => Box::pin(console::run(self, &command)).await,
            Command::Doctor { wait } => Box::pin(doctor::run(self, wait)).await,
            Command::Broker(command) => broker::run(self, command).await,
            Command::Shard(command) => shard::run(self, command).await,
            Command::ControlPlane(command) => members::run(self, command).await,
            Command::Context(command) => context::run(self, command),
            Command::Token(command) => token::run(self, command).await,
            Command::Login(command) => login::login(self, command).await,
            Command::Logout => login::logout(self).await,
            Command::Whoami => whoami::run(self).await,
            Command::Auth(command) => auth::run(self, &command).await,
            Command::Rbac(command) => identity::rbac(self, command).await,
            Command::Idp(command) => identity::idp(self, command).await,
            Command::Keys(command) => identity::keys(self, command).await,
            Command::ServiceAccount(command) => identity::service_account(self, command).await,
            Command::Credentials(command) => credentials_file::run(self, command).await,
            Command::Session(command) => identity::session(self, command).await,
            Command::Revoke(command) => identity::revoke(self, &command).await,
            Command::Audit(command) => identity::audit(self, command).await,
            Command::Quota(command) => identity::quota(self, command).await,
            Command::Backup(command) => Box::pin(backup::run(self, &command)).await,
            Command::Restore(command) => Box::pin(restore::run(self, &command)).await,
            Command::Completions { shell, words } if words.is_empty() => {
                completions::script(self, shell)
            }
            Command::Completions { words, .. } => completions::names(self, &words).await,
            Command::Version => version::version(self),
            Command::Bench(command) => crate::bench::run(self, &command),
        }
    }

    /// The path of the contexts file.
    ///
    /// # Errors
    /// When no file was named and the user has no home directory.
    pub fn config_file(&self) -> Result<PathBuf, Failure> {
        match &self.global.config {
            Some(file) => Ok(file.clone()),
            None => self.surroundings.config_file(),
        }
    }

    /// The effective connection settings.
    ///
    /// # Errors
    /// When the contexts cannot be read, or the context that was named does not exist.
    pub fn settings(&self) -> Result<Settings, Failure> {
        self.settings_from(self.global.connection.clone())
    }

    /// Like [`Self::settings`], as if this credentials file had been named.
    fn settings_with_credentials(&self, file: &Path) -> Result<Settings, Failure> {
        let mut given = self.global.connection.clone();
        given.flags.credentials_file = Some(file.to_owned());
        self.settings_from(given)
    }

    fn settings_from(&self, given: ConnectionOptions) -> Result<Settings, Failure> {
        let contexts = match self.config_file() {
            Ok(file) => Contexts::load(&file)?.with_full_paths(&file),
            // Without a home there are no contexts; flags and environment may be enough.
            Err(_) => Contexts::default(),
        };
        let named = self.global.context.as_deref();
        if let Some(file) = self.global.config.as_ref().filter(|file| !file.exists()) {
            self.output.note(&format!(
                "warning: the contexts file {} does not exist",
                file.display()
            ));
        }
        Settings::resolve(given, &contexts, named)
    }

    /// How long a request may take.
    #[must_use]
    pub fn timeout(&self) -> Duration {
        self.global.timeout.unwrap_or(TIMEOUT)
    }
}

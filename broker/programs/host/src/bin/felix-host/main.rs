//! `felix-host`: sets up and runs one machine of a cluster.
//!
//! Every host runs a broker and its Kafka listener. The first three are also *members* of the control plane: they
//! hold the certificate authority and admit other hosts. `setup` creates or joins a cluster, and `run` starts the
//! servers.

mod accounts;
mod address;
mod api;
mod archive;
mod certificates;
mod challenge;
mod client;
mod disk;
mod failure;
mod fallback;
mod forward;
mod gateway;
mod home;
mod key_guard;
mod listener;
mod member;
mod migration;
mod pod;
mod registrar;
mod rotation;
mod run;
mod setup;
mod sign_in;
mod starting;
mod token;
mod upkeep;

use std::path::PathBuf;
use std::process::ExitCode;

use clap::{Parser, Subcommand};
use felix_model::{Remedy, TenantId};

use address::{Address, Name};
use failure::Failure;
use home::Home;

/// Runs one machine of a Felix cluster.
#[derive(Debug, Parser)]
#[command(version, about)]
struct Cli {
    /// The directory with this host's data, keys and settings
    #[arg(
        long,
        global = true,
        env = "FELIX_HOST_DIR",
        default_value = "/var/lib/felix-host"
    )]
    dir: PathBuf,
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    #[command(about = format!("Run the host; a new host first waits for {}", Remedy::SetUpHost))]
    Run(run::ConfigFiles),
    /// Run as a pod of the Helm chart; a new host joins the other pods automatically
    Pod {
        #[command(flatten)]
        options: Box<pod::Options>,
        #[command(flatten)]
        files: run::ConfigFiles,
    },
    /// Run only a broker and its Kafka listener, for a control plane that you run yourself
    Broker(run::ConfigFiles),
    /// Make this the first host of a cluster, without saving a context for felixctl
    Init {
        #[command(flatten)]
        host: setup::NewHost,
        /// The first tenant, which is for applications [default: default, or one from a restored backup]
        #[arg(long)]
        tenant: Option<TenantId>,
        /// A DNS name or IP address for all hosts, such as a load balancer's; can be repeated
        #[arg(long, value_name = "NAME")]
        shared_name: Vec<Name>,
    },
    /// Add this host to a cluster, without saving a context for felixctl
    Join {
        /// The address of a host that is a member of the control plane
        member: Address,
        /// The token from the invitation
        #[arg(env = "FELIX_JOIN_TOKEN", hide_env_values = true)]
        token: String,
        /// Return as the host that this directory belongs to, with its records; needs an invitation that replaces it
        #[arg(long, conflicts_with = "name")]
        keep_data: bool,
        #[command(flatten)]
        host: setup::NewHost,
    },
}

fn main() -> ExitCode {
    let cli = Cli::parse();
    // This fails only if a provider is installed already.
    let _ = rustls::crypto::ring::default_provider().install_default();
    let outcome = tokio::runtime::Runtime::new()
        .map_err(Failure::from)
        .and_then(|runtime| {
            let outcome = runtime.block_on(execute(cli));
            // A start that was interrupted may still be waiting for other hosts.
            runtime.shutdown_background();
            outcome
        });
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(failure) => {
            eprintln!("error: {failure}");
            failure.exit_code()
        }
    }
}

/// Starts logging to standard error, and warns about environment variables that a host ignores.
fn start_logging() {
    felix_process::log_to_stderr();
    let own = ["FELIX_HOST_", "FELIX_JOIN_", "FELIX_GATEWAY_CONFIG"]
        .map(String::from)
        .to_vec();
    let known = [
        own,
        felix_host::server_variables(),
        felix_kafka::Config::variables(),
        felix_gateway::Config::variables(),
    ];
    felix_process::variables::warn_of_unknown(&known.concat());
}

async fn execute(cli: Cli) -> Result<(), Failure> {
    match cli.command {
        Command::Run(files) => Box::pin(run::host(Home::open(&cli.dir)?, &files, None)).await,
        Command::Pod { options, files } => {
            let pod = Some(pod::Pod::new(*options)?);
            Box::pin(run::host(Home::open(&cli.dir)?, &files, pod)).await
        }
        Command::Broker(files) => Box::pin(run::broker_only(&files)).await,
        Command::Init {
            host,
            tenant,
            shared_name,
        } => {
            Box::pin(setup::init(
                &Home::open(&cli.dir)?,
                host,
                tenant,
                &shared_name,
            ))
            .await
        }
        Command::Join {
            member,
            token,
            keep_data,
            host,
        } => {
            let home = Home::open(&cli.dir)?;
            let token = token.parse()?;
            match keep_data {
                true => Box::pin(setup::rejoin(&home, member, &token, host)).await,
                false => Box::pin(setup::join(&home, member, &token, host)).await,
            }
        }
    }
}

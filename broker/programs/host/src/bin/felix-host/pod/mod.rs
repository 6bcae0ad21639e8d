//! Runs a host as a pod of the Helm chart, without manual setup.
//!
//! Pods talk through the Secret `RELEASE-cluster`. Empty pods run `enrol`, and members run `publish`.
//!
//! | key | written by | meaning |
//! |---|---|---|
//! | `formed` | members | a cluster exists, so no pod may found one |
//! | `POD.request` | an empty pod | its address; it wants to join |
//! | `POD.invitation` | a member, in place of the request | a one-time join command |

mod enrol;
mod kubernetes;
mod probes;
mod publish;
mod stop;

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use felix_controlplane_client::Held;
use felix_model::NodeId;
use tokio::task::JoinSet;

use crate::address::{Address, Name};
use crate::api::{Host, HostRole};
use crate::failure::Failure;
use crate::home::{self, Home};
use kubernetes::Kubernetes;

const FORMED: &str = "formed";
const REQUEST: &str = ".request";
const INVITATION: &str = ".invitation";

/// The options that the Helm chart passes to a pod.
#[derive(Debug, clap::Args)]
pub(crate) struct Options {
    /// The Helm release, which is the prefix of the pod and Secret names
    #[arg(long)]
    release: String,
    /// The pod's name
    #[arg(long)]
    name: NodeId,
    /// The DNS name at which clients and other hosts reach this pod
    #[arg(long, env = "FELIX_HOST_ADDRESS")]
    address: Address,
    /// The rack or availability zone of a new host
    #[arg(long, env = "FELIX_NODE_ZONE")]
    zone: Option<NodeId>,
    /// Take the zone from the label of this Kubernetes node, at every start
    #[arg(long, value_name = "NODE")]
    zone_of: Option<String>,
    /// Create a cluster if none exists and this many of the first pods are empty; 0 never creates one
    #[arg(long, value_name = "PODS", default_value_t = 0)]
    founders: usize,
    /// A DNS name or IP address for all hosts, such as a Service's; can be repeated
    #[arg(long, value_name = "NAME")]
    shared_name: Vec<Name>,
    /// Keep a key with role:backup in the Secret RELEASE-backup
    #[arg(long)]
    backup_key: bool,
    /// The address of the Kubernetes API server
    #[arg(long, env = "KUBERNETES_SERVICE_HOST")]
    api_host: String,
    /// The port of the Kubernetes API server
    #[arg(long, env = "KUBERNETES_SERVICE_PORT")]
    api_port: u16,
    /// The directory with the service account's token, ca.crt and namespace
    #[arg(long, default_value = "/var/run/secrets/kubernetes.io/serviceaccount")]
    account_dir: PathBuf,
}

#[derive(Debug)]
pub(crate) struct Pod {
    options: Options,
    kubernetes: Kubernetes,
    is_ready: Arc<AtomicBool>,
}

impl Pod {
    pub(crate) fn new(options: Options) -> Result<Arc<Self>, Failure> {
        Ok(Arc::new(Self {
            kubernetes: Kubernetes::new(&options)?,
            options,
            is_ready: Arc::default(),
        }))
    }

    /// Starts answering probes, and returns once the host is set up. A host that is already set up on its volume starts
    /// even if the Kubernetes API server is down.
    pub(crate) async fn prepare(
        &self,
        home: &Home,
        tasks: &mut JoinSet<()>,
    ) -> Result<(), Failure> {
        tasks.spawn(probes::serve(&self.options.address, Arc::clone(&self.is_ready)).await?);
        Box::pin(self.enrol(home)).await;
        if let Some(node) = &self.options.zone_of {
            match self.kubernetes.zone_of(node).await {
                Ok(zone) => {
                    let mut settings = home.settings()?;
                    settings.zone = Some(zone.to_string());
                    home.write_json(home::SETTINGS, &settings)?;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot read the zone; keeping the current one until the next start")
                }
            }
        }
        Ok(())
    }

    /// Starts the tasks that update the host's readiness and, on a member, the Secrets.
    pub(crate) fn start_tasks(
        self: Arc<Self>,
        host: &Arc<Host>,
        token: &Held,
        broker: &felix_broker::Running,
        tasks: &mut JoinSet<()>,
    ) {
        let is_ready = Arc::clone(&self.is_ready);
        tasks.spawn(probes::update_readiness(
            Arc::clone(host),
            token.clone(),
            broker.readiness(),
            is_ready,
        ));
        if let HostRole::Member(member) = &host.standing {
            tasks.spawn(self.publish(Arc::clone(member)));
        }
    }
}

/// Logs why a retry loop is waiting, each time the reason changes.
#[derive(Default)]
struct WaitLog(String);

impl WaitLog {
    fn note(&mut self, what: &str, outcome: Result<(), Failure>) {
        let reason = outcome.err().map(|it| it.to_string()).unwrap_or_default();
        if !reason.is_empty() && reason != self.0 {
            tracing::warn!(reason, "{what}");
        }
        self.0 = reason;
    }
}

//! Registers a broker, sends its heartbeats and carries its requests about shards.
//!
//! Heartbeats have their own thread and connection. On the broker's runtime they would be late under load, and the
//! resulting failover would add load to every broker.

use std::error::Error;
use std::pin::pin;
use std::sync::Arc;

use felix_meta::health::BrokerReport;
use felix_meta::http::{DiskSpace, Heartbeat, Registered, ShardRequests};
use felix_meta::limits::SHARD_REQUESTS_MAX;
use felix_meta::{
    BrokerId, BrokerSpec, BrokerState, Position, Registration, Revision, ShardRequest,
};
use felix_model::NodeId;
use tokio::runtime::{Builder, Handle};
use tokio::sync::oneshot;
use tokio::time::{Instant, sleep, timeout};

use crate::api::Api;
use crate::call::{CallFailed, Retry};
use crate::follower::Follower;
use crate::limits::{
    HEARTBEAT_LATE, HEARTBEAT_RETRY, HEARTBEAT_TIMEOUT, REGISTER_ATTEMPTS, REGISTER_RETRY,
    STUCK_AFTER,
};
use crate::routes;

/// The state of the broker's disk, as heartbeats report it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskState {
    /// Its free and total space.
    pub space: Option<DiskSpace>,
    /// A counter that rises as the broker's logs change, or 0. It is used to detect a disk that was restored from a
    /// backup.
    pub progress: u64,
}

/// Keeps a broker registered and live. Heartbeats stop when the last clone is dropped.
#[derive(Clone, Debug)]
pub struct Membership {
    api: Api,
    node_id: NodeId,
    disk_id: String,
    registered: Registered,
    _heartbeats: Arc<oneshot::Sender<()>>,
}

impl Membership {
    /// Registers and starts the heartbeats. A broker that is marked down later registers again by itself.
    ///
    /// # Errors
    /// [`CallFailed`], at once for a bad registration or missing rights. If the control plane is unreachable or another
    /// disk still uses the name, it retries for about half a minute first.
    pub async fn join(api: Api, spec: BrokerSpec) -> Result<Self, CallFailed> {
        Self::start(api, spec.into(), None, DiskState::default).await
    }

    /// As [`Membership::join`], but helps a restored control plane to recover. The broker asks for its old id. Its
    /// heartbeats carry the latest position that `follower` has reached, and the disk space that `disk` returns.
    pub async fn rejoin(
        api: Api,
        spec: BrokerSpec,
        broker_id: Option<BrokerId>,
        follower: Follower,
        disk: impl Fn() -> Option<DiskSpace> + Send + 'static,
    ) -> Result<Self, CallFailed> {
        let disk = move || DiskState {
            space: disk(),
            progress: 0,
        };
        let registration = Registration {
            broker_id,
            ..spec.into()
        };
        Self::rejoin_with(api, registration, follower, disk).await
    }

    /// As [`Membership::rejoin`], with heartbeats that also carry the disk's progress.
    pub async fn rejoin_with(
        api: Api,
        registration: Registration,
        follower: Follower,
        disk: impl Fn() -> DiskState + Send + 'static,
    ) -> Result<Self, CallFailed> {
        Self::start(api, registration, Some(follower), disk).await
    }

    async fn start(
        api: Api,
        mut registration: Registration,
        follower: Option<Follower>,
        disk: impl Fn() -> DiskState + Send + 'static,
    ) -> Result<Self, CallFailed> {
        let mut attempts = 1..REGISTER_ATTEMPTS;
        let registered = loop {
            match api.register(&registration).await {
                Err(error) if is_temporary(&error) && attempts.next().is_some() => {
                    sleep(REGISTER_RETRY).await
                }
                outcome => break outcome?,
            }
        };
        let node_id = registration.spec.node_id.clone();
        let disk_id = registration.spec.disk_id.clone();
        registration.broker_id = Some(registered.broker_id);
        let heartbeats = spawn_heartbeats(&api, registration, follower, disk).await;
        let heartbeats = heartbeats.map_err(|error| CallFailed::Unreachable {
            url: api.url().to_owned(),
            detail: format!("heartbeats cannot start: {error}"),
        })?;
        Ok(Self {
            api,
            node_id,
            disk_id,
            registered,
            _heartbeats: Arc::new(heartbeats),
        })
    }

    /// This broker's id in assignments.
    #[must_use]
    pub const fn id(&self) -> BrokerId {
        self.registered.broker_id
    }

    /// A revision of the catalogue that includes the registration.
    #[must_use]
    pub const fn revision(&self) -> Revision {
        self.registered.revision
    }

    /// The highest progress counter that the control plane had seen from this disk before the registration, or 0.
    #[must_use]
    pub const fn remembered_progress(&self) -> u64 {
        self.registered.progress
    }

    /// Tells the control plane the state of the shards that this broker leads.
    ///
    /// # Errors
    /// [`CallFailed`]. The next report replaces this one, so it need not be repeated.
    pub async fn report(&self, report: &BrokerReport) -> Result<(), CallFailed> {
        let route = routes::report_shards(&self.node_id, report);
        self.api.caller.send_only(route).await
    }

    /// Tells the control plane that its ledger was restored. It has no effect if a restore is already recorded.
    ///
    /// # Errors
    /// [`CallFailed`]. Repeating a call is safe.
    pub async fn report_restore(&self) -> Result<(), CallFailed> {
        // Claim to have seen the last possible position of epoch 0. A control plane that is still in epoch 0 concludes
        // that it was restored, and starts a new epoch. One that has already recorded a restore is in a later epoch,
        // and does nothing.
        let seen = Position {
            epoch: 0,
            revision: Revision(u64::MAX),
        };
        let beat = Heartbeat {
            disk_id: self.disk_id.clone(),
            seen: Some(seen),
            disk: None,
            progress: 0,
        };
        self.api
            .caller
            .send_only(routes::heartbeat(&self.node_id, &beat))
            .await
    }

    /// Asks for changes to shards that this broker leads. Returns a catalogue revision that includes the outcome.
    /// Outdated requests are ignored, so repeating a call is safe.
    ///
    /// # Errors
    /// [`CallFailed`]; some of the changes may have been made.
    pub async fn change_shards(&self, requests: &[ShardRequest]) -> Result<Revision, CallFailed> {
        let mut revision = self.revision();
        for requests in requests.chunks(SHARD_REQUESTS_MAX) {
            let body = ShardRequests {
                broker_id: self.id(),
                requests: requests.to_vec(),
            };
            let route = routes::change_shards(&self.node_id, &body);
            revision = self.api.caller.read(route).await?.revision;
        }
        Ok(revision)
    }
}

impl Api {
    /// Registers a broker once. [`Membership::join`] also keeps it live.
    pub async fn register_broker(&self, spec: &BrokerSpec) -> Result<Registered, CallFailed> {
        self.register(&spec.clone().into()).await
    }

    async fn register(&self, registration: &Registration) -> Result<Registered, CallFailed> {
        let route = routes::register_broker(registration);
        self.caller.read(route).await
    }
}

/// Starts the heartbeat thread, which ends when the returned value is dropped.
async fn spawn_heartbeats(
    api: &Api,
    registration: Registration,
    follower: Option<Follower>,
    disk: impl Fn() -> DiskState + Send + 'static,
) -> Result<oneshot::Sender<()>, Box<dyn Error + Send + Sync>> {
    let caller = api.caller.with_own_connections()?;
    let sending = send_heartbeats(
        Api { caller },
        registration,
        follower,
        disk,
        Handle::current(),
    );
    let (started, outcome) = oneshot::channel();
    let thread = std::thread::Builder::new().name("heartbeats".to_owned());
    thread.spawn(
        move || match Builder::new_current_thread().enable_all().build() {
            Ok(runtime) => {
                let (running, stopped) = oneshot::channel();
                drop(started.send(Ok(running)));
                runtime.spawn(sending);
                let _ = runtime.block_on(stopped);
            }
            Err(error) => drop(started.send(Err(error))),
        },
    )?;
    Ok(outcome.await??)
}

/// Sends heartbeats until the `broker` runtime ends. The control plane sets the pace by holding each answer for one
/// interval.
async fn send_heartbeats(
    api: Api,
    registration: Registration,
    follower: Option<Follower>,
    disk: impl Fn() -> DiskState,
    broker: Handle,
) {
    let mut failing = false;
    let mut probe = broker.spawn(async {});
    let mut probed_at = Instant::now();
    loop {
        if probe.is_finished() || probed_at.elapsed() > STUCK_AFTER {
            if probe.await.is_err() {
                return;
            }
            probe = broker.spawn(async {});
            probed_at = Instant::now();
        }
        let state = disk();
        let outcome = heartbeat(&api, &registration, follower.as_ref(), state, failing).await;
        if let Err(error) = &outcome {
            if !failing {
                tracing::warn!(%error, "a heartbeat failed; other brokers may take over this broker's shards");
            }
            sleep(if error.retry() == Retry::Useless {
                REGISTER_RETRY
            } else {
                HEARTBEAT_RETRY
            })
            .await;
        }
        failing = outcome.is_err();
    }
}

async fn heartbeat(
    api: &Api,
    registration: &Registration,
    follower: Option<&Follower>,
    disk: DiskState,
    is_retry: bool,
) -> Result<(), CallFailed> {
    let spec = &registration.spec;
    let disk_id = spec.disk_id.clone();
    let seen = follower.map(Follower::furthest);
    let beat = Heartbeat {
        disk_id,
        seen,
        disk: disk.space,
        progress: disk.progress,
    };
    let mut route = routes::heartbeat(&spec.node_id, &beat);
    route.request.timeout = HEARTBEAT_TIMEOUT;
    let request = route.request.clone();
    let mut sending = pin!(api.caller.read(route));
    // After a closed connection, the control plane waits only briefly.
    if is_retry {
        api.caller.copy_to_others(&request);
    }
    let answer = match timeout(HEARTBEAT_LATE, &mut sending).await {
        Ok(answer) => answer?,
        Err(_) => {
            api.caller.copy_to_others(&request);
            sending.await?
        }
    };
    if answer.try_another {
        api.caller.copy_to_others(&request);
        api.caller.leave_address();
    }
    if answer.lifecycle != BrokerState::Live {
        api.register(registration).await?;
        tracing::info!("this broker was marked down and has registered again");
        sleep(HEARTBEAT_RETRY).await;
    }
    Ok(())
}

fn is_temporary(error: &CallFailed) -> bool {
    error.retry() != Retry::Useless
        || matches!(error, CallFailed::Refused { status: 409, code, .. } if code == "conflict")
}

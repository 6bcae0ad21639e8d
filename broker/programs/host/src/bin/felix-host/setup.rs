//! Prepares a host's directory, by founding a cluster or joining one. A waiting `felix-host run` then starts.

use std::fs::{self, File};
use std::net::{SocketAddr, ToSocketAddrs as _, UdpSocket};
use std::path::Path;
use std::time::{Duration, Instant};

use felix_controlplane::{ControlPlane, StorageBackend};
use felix_journal::data_dir::RESTORED_SHARE;
use felix_journal::{DataDir, RealDisk};
use felix_meta::backup::{RESTORE_PLAN, RestorePlan};
use felix_meta::http::InitializeSpec;
use felix_meta::{Command, NamespaceSpec, Share, installation};
use felix_model::{NodeId, Remedy, TenantId};
use rcgen::KeyPair;
use tokio::net::TcpListener;

use crate::accounts::now;
use crate::address::{Address, Name, port};
use crate::certificates::{self, PublicKey, Terms, key_file};
use crate::failure::Failure;
use crate::home::{self, Home, Settings};
use crate::member::Member;
use crate::registrar::{Application, Grant, Purpose, Role};
use crate::token::JoinToken;
use crate::{client, listener};

const FIRST_INVITATIONS_LIFE: Duration = Duration::from_secs(24 * 3600);
const START_TIME: Duration = Duration::from_secs(180);

#[derive(Debug, clap::Args)]
pub(crate) struct NewHost {
    /// The DNS name or IP address at which clients and other hosts reach this one; NAME:PORT moves all its ports
    #[arg(long, env = "FELIX_HOST_ADDRESS")]
    pub(crate) address: Option<Address>,
    /// The broker's name [default: the machine's]
    #[arg(long)]
    pub(crate) name: Option<NodeId>,
    /// The rack or availability zone
    #[arg(long, env = "FELIX_NODE_ZONE")]
    pub(crate) zone: Option<NodeId>,
}

pub(crate) async fn init(
    home: &Home,
    host: NewHost,
    tenant: Option<TenantId>,
    shared_names: &[Name],
) -> Result<(), Failure> {
    if let Some(address) = host.address.as_ref().filter(|it| !it.is_local()) {
        println!(
            "Warning: {address} is not an address of this machine. Unless it is forwarded here, no host can join.\n"
        );
    }
    let [first, second] = Box::pin(create(home, host, tenant, shared_names)).await?;
    println!(
        "Run one of these on each of the next two hosts. Each works once, within a day.\n\n  {first}\n  {second}\n"
    );
    await_start(home, &home.settings()?).await
}

/// Founds a cluster in the directory, and returns two invitations.
pub(crate) async fn create(
    home: &Home,
    host: NewHost,
    given_tenant: Option<TenantId>,
    shared_names: &[Name],
) -> Result<[String; 2], Failure> {
    let tenant: TenantId = match &given_tenant {
        Some(given) => given.clone(),
        None => "default".parse().map_err(Failure::failed)?,
    };
    if tenant.as_str() == installation::TENANT {
        let message = format!("the tenant {tenant} is reserved for hosts; give another --tenant");
        return Err(Failure::invalid(message));
    }
    let restoring = home.path(home::RESTORED).exists();
    let _lock = begin(home, if restoring { &[] } else { &[home::BROKER] })?;
    if restoring && !has_catalogue(home) {
        return Err(Failure::conflict(
            "wrong_share",
            format!(
                "this host's share of the backup has no catalogue; {} on the host with share 1, and `cluster join` here",
                Remedy::FoundCluster
            ),
        ));
    }
    let no_address =
        || Failure::invalid("give --address, the address at which other machines reach this one");
    let mut settings = Settings {
        format: home::FORMAT,
        name: host.name.map_or_else(machine_name, Ok)?,
        address: host.address.ok_or_else(no_address)?,
        zone: host.zone.map(|zone| zone.to_string()),
        tenant,
        member: Some(1),
        sponsor: None,
    };
    if restoring {
        adopt_backup(home, &settings.name)?;
    }
    // A backup of separate programs names no tenant.
    let tenant_file = format!("{}/{}", home::RESTORED, crate::archive::TENANT);
    let is_named = home.path(&tenant_file).exists();
    let named = is_named.then(|| home.read_json(&tenant_file)).transpose()?;
    let mut terms = Terms::first(certificates::create_authority(home, String::new())?.pem);
    // Under a shared name any host can pose as another, so there are only those that the operator asked for.
    terms.names = shared_names.iter().map(Name::to_string).collect();
    let key = KeyPair::generate()?;
    home.write(home::KEY, &key.serialize_pem())?;
    let certificate = terms.issue(
        home,
        &PublicKey::of(&key),
        &settings.address,
        settings.member,
    )?;
    terms.save(home, &certificate)?;

    let control_plane = start_private_control_plane(home).await?;
    if restoring {
        let tenants = application_tenants(&control_plane);
        // Pick one of the backup's tenants. In a new tenant, the restored data would look lost.
        let preferred = tenants.iter().min_by_key(|id| **id != settings.tenant);
        if let Some(tenant) = named.or_else(|| preferred.cloned()) {
            report_tenant(&tenant, given_tenant.as_ref(), &tenants);
            settings.tenant = tenant;
        }
    }
    let invitations = found(home, &settings, terms, &control_plane).await;
    control_plane.shutdown().await;
    let invitations = invitations?;
    home.write_json(home::SETTINGS, &settings)?;
    if restoring {
        fs::remove_dir_all(home.path(home::RESTORED))?;
    }
    Ok(invitations)
}

fn application_tenants(control_plane: &ControlPlane) -> Vec<TenantId> {
    let catalogue = control_plane.authority().catalogue();
    let tenants = catalogue.tenants().map(|(id, _)| id);
    let for_applications = tenants.filter(|id| id.as_str() != installation::TENANT);
    for_applications.cloned().collect()
}

/// Says which of a backup's tenants was chosen, and how to select another.
fn report_tenant(chosen: &TenantId, given: Option<&TenantId>, tenants: &[TenantId]) {
    if let Some(given) = given.filter(|given| *given != chosen) {
        let why = match tenants.contains(given) {
            true => "the backup names its first tenant",
            false => "that tenant was not found in the backup",
        };
        println!("Warning: --tenant {given} is not used, because {why}.");
    }
    println!("The first tenant comes from the backup: {chosen}.");
    if tenants.len() > 1 {
        let names: Vec<_> = tenants.iter().map(TenantId::as_str).collect();
        println!(
            "The backup has the tenants {}. {}.",
            names.join(", "),
            Remedy::SelectTenant
        );
    }
}

pub(crate) async fn join(
    home: &Home,
    member: Address,
    token: &JoinToken,
    host: NewHost,
) -> Result<(), Failure> {
    // An address that is not local is a mistake unless the host is behind NAT, so ask the member to test it. Skip the
    // test if the host is not running yet, because this command may run on a different network than the host will.
    let is_running = home.try_lock(home::RUNNING_LOCK)?.is_none();
    let doubtful = host
        .address
        .as_ref()
        .filter(|it| is_running && !it.is_local());
    let socket = match doubtful {
        Some(address) => listener::bind(address.listen(port::HOST)).await.ok(),
        None => None,
    };
    await_start(home, &apply(home, member, token, host, socket).await?).await
}

/// Uses an invitation, and saves what the member grants. If `socket` is given, the member first tests the host's
/// address.
pub(crate) async fn apply(
    home: &Home,
    member: Address,
    token: &JoinToken,
    host: NewHost,
    socket: Option<TcpListener>,
) -> Result<Settings, Failure> {
    let has_share = home.path(home::RESTORED).exists() && !has_catalogue(home);
    let forbidden = [home::BROKER, home::CONTROL_PLANE, home::RESTORED];
    let _lock = begin(home, if has_share { &[] } else { &forbidden })?;
    let ca = client::fetch_authority(&member, token).await?;
    let key = KeyPair::generate()?;
    let given_name = host.name.clone();
    let application = Application {
        token: token.to_text(),
        name: host.name.map_or_else(machine_name, Ok)?,
        address: host.address.map_or_else(|| address_towards(&member), Ok)?,
        public_key: PublicKey::of(&key),
        call_back: socket.is_some(),
        share: restored_share(home)?,
        keeps_data: false,
    };
    let request = client::trusting(&ca)?.post(member.url(port::HOST, "/v1/join"));
    let grant: Grant = client::call(request.json(&application)).await?;
    drop(socket);
    if let Some(given) = given_name.filter(|given| *given != grant.name) {
        let name = &grant.name;
        println!(
            "Warning: this host replaces {name} and takes its name, so --name {given} is not used."
        );
    }
    let number = save_grant(home, &grant, &key, &member)?;
    let settings = Settings {
        format: home::FORMAT,
        name: grant.name,
        address: application.address,
        zone: host.zone.map(|zone| zone.to_string()),
        tenant: grant.tenant,
        member: number,
        sponsor: number.map(|_| member),
    };
    if has_share {
        adopt_backup(home, &settings.name)?;
    }
    home.write_json(home::SETTINGS, &settings)?;
    if has_share {
        fs::remove_dir_all(home.path(home::RESTORED))?;
    }
    Ok(settings)
}

/// Makes a stopped host its own replacement. It keeps its records, and gets a new key and perhaps a new address.
pub(crate) async fn rejoin(
    home: &Home,
    member: Address,
    token: &JoinToken,
    host: NewHost,
) -> Result<(), Failure> {
    if !home.path(home::SETTINGS).exists() {
        return Err(Failure::invalid(
            "this host was never in a cluster; join without --keep-data",
        ));
    }
    let is_running = || {
        Failure::conflict(
            "in_use",
            "this host is running; stop it, and use the same token",
        )
    };
    let lock = home.try_lock(home::RUNNING_LOCK)?.ok_or_else(is_running)?;
    let old = home.settings()?;
    let ca = client::fetch_authority(&member, token).await?;
    // A rotation waits for every host, so a host always shares an authority with its own cluster.
    let trusted = home.read(home::CA)?;
    if !ca
        .split_inclusive("-----END CERTIFICATE-----\n")
        .any(|it| trusted.contains(it))
    {
        let message =
            format!("this host's records belong to another cluster than that of {member}");
        return Err(Failure::refused("wrong_cluster", message));
    }
    let key = KeyPair::generate()?;
    let address = host.address.unwrap_or(old.address);
    let socket = match address.is_local() {
        true => None,
        false => Some(listener::bind(address.listen(port::HOST)).await?),
    };
    let application = Application {
        token: token.to_text(),
        name: old.name,
        address,
        public_key: PublicKey::of(&key),
        call_back: socket.is_some(),
        share: None,
        keeps_data: true,
    };
    let request = client::trusting(&ca)?.post(member.url(port::HOST, "/v1/join"));
    let grant: Grant = client::call(request.json(&application)).await?;
    drop(socket);
    // A member returns under a new number, and copies the ledger from the majority that admitted it.
    if home.path(home::CONTROL_PLANE).exists() {
        fs::remove_dir_all(home.path(home::CONTROL_PLANE))?;
    }
    let number = save_grant(home, &grant, &key, &member)?;
    let settings = Settings {
        name: grant.name,
        address: application.address,
        zone: host.zone.map(|zone| zone.to_string()).or(old.zone),
        member: number,
        sponsor: number.map(|_| member),
        ..old
    };
    home.write_json(home::SETTINGS, &settings)?;
    drop(lock);
    await_start(home, &settings).await
}

/// Saves a host's key and what `member` granted for it. Returns the host's own number, if it becomes a member.
fn save_grant(
    home: &Home,
    grant: &Grant,
    key: &KeyPair,
    member: &Address,
) -> Result<Option<u64>, Failure> {
    let terms = &grant.terms;
    home.write(home::KEY, &key.serialize_pem())?;
    terms.save(home, &grant.certificate)?;
    match &grant.role {
        Role::Member {
            number,
            ca_key,
            admin_key,
        } => {
            home.write(&key_file(&terms.signer), ca_key)?;
            home.write(home::ADMIN_KEY, admin_key)?;
            Ok(Some(*number))
        }
        Role::Broker(credential) => {
            home.save_credential(credential)?;
            home.write_json(home::PEERS, &[member])?;
            Ok(None)
        }
    }
}

/// Takes the setup lock. Fails if another setup is running, if the host is already set up, if a restore has not
/// finished, or if the directory holds any of `forbidden`.
pub(crate) fn begin(home: &Home, forbidden: &[&str]) -> Result<File, Failure> {
    let busy = || {
        Failure::conflict(
            "setup_running",
            "this host is being set up by another command",
        )
    };
    let lock = home.try_lock("setup.lock")?.ok_or_else(busy)?;
    if home.path(home::SETTINGS).exists() {
        let message = format!(
            "this host is already in a cluster, as {}; to return with its data, join with --keep-data; to start again and lose its data, stop it and empty {}",
            home.settings()?.name,
            home.path("").display()
        );
        return Err(Failure::conflict("already_set_up", message));
    }
    let scratch = home.path(home::RESTORING);
    if scratch.exists() && !home.path(home::RESTORED).exists() {
        let message = format!(
            "a restore on this host has not finished; run it again, or delete {} to go on without the backup",
            scratch.display()
        );
        return Err(Failure::conflict("restore_interrupted", message));
    }
    match forbidden
        .iter()
        .map(|name| home.path(name))
        .find(|path| path.exists())
    {
        Some(path) => Err(Failure::conflict(
            "not_empty",
            format!("{} holds other data; move it away", path.display()),
        )),
        None => Ok(lock),
    }
}

/// Whether a restored backup has the catalogue, which a share other than the first lacks.
fn has_catalogue(home: &Home) -> bool {
    let restored = home.path(home::RESTORED).join(home::CONTROL_PLANE);
    restored.exists() || home.path(home::CONTROL_PLANE).exists()
}

/// An interrupted setup may already have moved the share to the broker's directory.
fn restored_share(home: &Home) -> Result<Option<Share>, Failure> {
    let files = [home::RESTORED, home::BROKER].map(|it| format!("{it}/{RESTORED_SHARE}"));
    match files.iter().find(|file| home.path(file).exists()) {
        Some(file) => home.read_json(file),
        None => Ok(None),
    }
}

/// Moves a restored backup into place. It can be repeated after a crash.
fn adopt_backup(home: &Home, name: &NodeId) -> Result<(), Failure> {
    let restored = home.path(home::RESTORED);
    let broker = home.path(home::BROKER);
    let cluster = felix_controlplane::Config::default().cluster_id;
    drop(DataDir::open(&RealDisk, &broker, &cluster, name).map_err(Failure::failed)?);
    for (part, into) in [
        ("streams", &broker),
        ("caches", &broker),
        (RESTORED_SHARE, &broker),
        (home::CONTROL_PLANE, &home.path("")),
    ] {
        if restored.join(part).exists() {
            fs::rename(restored.join(part), into.join(part))?;
            File::open(into)?.sync_all()?;
        }
    }
    Ok(())
}

/// Starts a temporary control plane on a random loopback port.
async fn start_private_control_plane(home: &Home) -> Result<ControlPlane, Failure> {
    let any_port = SocketAddr::from(([127, 0, 0, 1], 0));
    let config = felix_controlplane::Config {
        data_dir: home.path(home::CONTROL_PLANE),
        storage_backend: Some(StorageBackend::Raft),
        bind: any_port,
        metrics_bind: any_port,
        ..felix_controlplane::Config::default()
    };
    ControlPlane::start(config).await.map_err(Failure::failed)
}

/// Creates the tenants and the administrator, and returns two invitations.
async fn found(
    home: &Home,
    settings: &Settings,
    terms: Terms,
    control_plane: &ControlPlane,
) -> Result<[String; 2], Failure> {
    let tenant = &settings.tenant;
    let authority = control_plane.authority();
    let spec = InitializeSpec {
        display_name: tenant.to_string(),
        ..InitializeSpec::default()
    };
    if let Err(refused) = control_plane.initialize(tenant, spec).await
        && refused.code != "already_initialized"
    {
        return Err(Failure::failed(refused));
    }
    let member = Member::new(home, settings, control_plane)?;
    home.write(home::ADMIN_KEY, &member.found(terms).await?)?;
    if home.path(home::RESTORED).exists() {
        // The plan grows with the number of shards, so it is read without the limit for a host's other files. An older
        // release's restore leaves none.
        let plan = match fs::read(home.path(home::RESTORED).join(RESTORE_PLAN)) {
            Err(error) if error.kind() == std::io::ErrorKind::NotFound => RestorePlan {
                is_cluster: true,
                shares: None,
                history: None,
                pauses_schedules: false,
            },
            text => serde_json::from_slice(&text?).map_err(Failure::failed)?,
        };
        for command in plan.commands(&authority.catalogue()) {
            authority.submit(command).await?;
        }
        authority.submit(Command::hold_after_restore(now())).await?;
    } else {
        let namespace = "default".parse().map_err(Failure::failed)?;
        let spec = NamespaceSpec {
            namespace,
            display_name: None,
        };
        authority
            .submit(Command::CreateNamespace(tenant.clone(), spec))
            .await?;
    }
    let invite = || member.invite(&Purpose::Member, FIRST_INVITATIONS_LIFE);
    Ok([invite().await?, invite().await?])
}

async fn await_start(home: &Home, settings: &Settings) -> Result<(), Failure> {
    let name = &settings.name;
    let began = Instant::now();
    if home.try_lock(home::RUNNING_LOCK)?.is_some() {
        println!(
            "Host {name} is set up. Start it with `systemctl start felix` or `felix-host run`."
        );
        return Ok(());
    }
    while home.try_lock(home::READY_LOCK)?.is_some() {
        if home.try_lock(home::RUNNING_LOCK)?.is_some() {
            return Err(Failure::unavailable(format!(
                "host {name} is set up but has stopped; see `journalctl -u felix`"
            )));
        }
        if began.elapsed() > START_TIME {
            return Err(Failure::unavailable(format!(
                "host {name} is set up but is not ready yet; see `journalctl -u felix`"
            )));
        }
        tokio::time::sleep(Duration::from_millis(200)).await;
    }
    let role = if settings.member.is_some() {
        "a broker and a member of the control plane"
    } else {
        "a broker"
    };
    println!("Host {name} serves at {}, as {role}.", settings.address);
    Ok(())
}

fn machine_name() -> Result<NodeId, Failure> {
    let full =
        felix_process::text::read(Path::new("/proc/sys/kernel/hostname"), 1024).unwrap_or_default();
    let first = full
        .trim()
        .split('.')
        .next()
        .unwrap_or_default()
        .to_ascii_lowercase();
    first.parse().map_err(|_| {
        Failure::invalid(format!(
            "{first:?} cannot be a broker's name; give one with --name"
        ))
    })
}

/// The local address from which this machine reaches `other`. No packet is sent.
fn address_towards(other: &Address) -> Result<Address, Failure> {
    let unknown = || Failure::invalid("cannot detect this host's address; give it with --address");
    let target = other
        .with_port(port::HOST)
        .to_socket_addrs()?
        .next()
        .ok_or_else(unknown)?;
    let any = target
        .ip()
        .to_string()
        .parse::<Address>()?
        .listen(port::HOST);
    let socket = UdpSocket::bind((any.ip(), 0))?;
    socket.connect(target)?;
    socket.local_addr()?.ip().to_string().parse()
}

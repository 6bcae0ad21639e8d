//! Keeps a running host's certificate and credential current, and runs its part of a migration.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use felix_controlplane_client::Held;
use felix_process::tls::RELOAD_INTERVAL;
use felix_process::unix_time;
use serde::Deserialize;
use tokio::time::{sleep, timeout};

use crate::accounts::now;
use crate::address::{Address, port};
use crate::api::{Host, HostRole};
use crate::certificates::{DAY, PublicKey, Terms};
use crate::client::call;
use crate::failure::Failure;
use crate::home::{self, Home, Settings};
use crate::member::Member;
use crate::rotation::{Renewal, Report};

const INTERVAL: Duration = Duration::from_secs(1);
/// The timeout of a report. It is short, so that a host soon tries another member when its current member hangs.
const REPORT_TIME: Duration = Duration::from_secs(5);
/// The time that every server of the host needs to reload changed certificate files.
const LOAD_TIME: Duration = RELOAD_INTERVAL.saturating_add(Duration::from_secs(2));
/// How long a migration waits for the other running members to migrate their keys.
const KEYS_TIME: Duration = Duration::from_secs(60);

/// Repeats `step` for ever. A lasting failure is logged once a minute.
async fn repeat(what: &str, mut step: impl AsyncFnMut() -> Result<(), Failure>) {
    let mut failures = 0_u64;
    loop {
        match step().await {
            Ok(()) => failures = 0,
            Err(error) => {
                // A single failure is normal while another host starts or stops.
                if failures % 60 == 2 {
                    tracing::warn!(%error, "cannot {what}; trying again");
                }
                failures += 1;
            }
        }
        sleep(INTERVAL).await;
    }
}

/// Issues this member's own certificate and runs `start`, because other members refuse calls without a valid
/// certificate. With a wrong clock the certificate is invalid and `start` keeps waiting. So the certificate is issued
/// again whenever the clock moves by more than a day.
pub(crate) async fn with_own_certificate<T>(
    home: &Home,
    settings: &Settings,
    mut start: impl Future<Output = Result<T, Failure>> + Unpin,
) -> Result<T, Failure> {
    let mut issued = Duration::MAX;
    loop {
        if unix_time().abs_diff(issued) > DAY {
            let terms = Terms::saved(home)?;
            let key = PublicKey::of_host(home)?;
            issued = unix_time();
            let certificate = terms.issue(home, &key, &settings.address, settings.member)?;
            home.write(home::CERTIFICATE, &certificate)?;
        }
        if let Ok(started) = timeout(INTERVAL, &mut start).await {
            return started;
        }
    }
}

/// Renews the certificate at once, then daily and whenever the terms change. The servers reload the files
/// automatically.
pub(crate) async fn keep_certificate(host: Arc<Host>, token: Held) {
    // Uses the wall clock, so that correcting a wrong clock also renews the certificate.
    let mut issued = Duration::MAX;
    let mut written = Instant::now();
    let mut served = 0;
    let step = async move || {
        let saved = Terms::saved(&host.home)?.version;
        if written.elapsed() > LOAD_TIME {
            served = saved;
        }
        let report = Report {
            public_key: PublicKey::of_host(&host.home)?,
            saved,
            served,
            renew: unix_time().abs_diff(issued) > DAY,
        };
        let renewal = match &host.standing {
            HostRole::Member(member) => {
                member.fetch_next_key().await?;
                member.take_report(None, &report).await?
            }
            HostRole::Broker(sign_in) => {
                let member = sign_in.member.borrow().clone();
                let member = member
                    .ok_or_else(|| Failure::unavailable("no control plane member is ready"))?;
                report_to(&member, &host, &token, &report).await?
            }
        };
        if let Some(Renewal { terms, certificate }) = renewal {
            terms.save(&host.home, &certificate)?;
            issued = unix_time();
            written = Instant::now();
        }
        Ok(())
    };
    repeat("renew the host's certificate", step).await;
}

/// Keeps a copy of `ca.pem` that every user can read in `directory`, for a gateway that runs as another user.
pub(crate) async fn publish_authorities(home: Home, directory: PathBuf) {
    let copy = directory.join(home::CA);
    let next = directory.join("ca.next");
    let step = async move || {
        let pem = home.read(home::CA)?;
        if !fs::read_to_string(&copy).is_ok_and(|copied| copied == pem) {
            fs::write(&next, pem)?;
            fs::set_permissions(&next, Permissions::from_mode(0o644))?;
            fs::rename(&next, &copy)?;
        }
        Ok(())
    };
    repeat("copy ca.pem to the runtime directory", step).await;
}

async fn report_to(
    member: &Address,
    host: &Host,
    token: &Held,
    report: &Report,
) -> Result<Option<Renewal>, Failure> {
    let request = host.http.post(member.url(port::HOST, "/v1/report"));
    let request = request.bearer_auth(token.token()).timeout(REPORT_TIME);
    call(request.json(report)).await
}

/// Keeps a member's broker signed in, shuts removed hosts out, and migrates the cluster once that is allowed.
pub(crate) async fn keep_member(member: Arc<Member>, token: Held) {
    let mut began = None;
    let step = async move || {
        let is_migrating = member.is_migrating(&member.authority().catalogue());
        if is_migrating {
            member.copy_hosts().await?;
        }
        keep_session(&member, &token).await?;
        member.forget_removed_hosts().await?;
        if is_migrating {
            let waited = began.get_or_insert_with(Instant::now).elapsed();
            if waited > KEYS_TIME || !member.awaits_keys(&*member.catalogue().await?) {
                member.remove_old_hosts().await?;
            }
        }
        Ok(())
    };
    repeat("update the host's accounts", step).await;
}

/// Gives the broker a new credential if its session has ended, or is not in the tenant that holds the hosts' accounts.
pub(crate) async fn keep_session(member: &Member, token: &Held) -> Result<(), Failure> {
    #[derive(Deserialize)]
    struct Claims {
        sid: String,
    }
    let claims: Option<Claims> = felix_auth::unverified_claims(&token.token());
    let catalogue = member.authority().catalogue();
    let entry = catalogue.tenant(member.accounts().tenant.as_str());
    let found = entry.zip(claims);
    let session = found.and_then(|(entry, claims)| entry.sessions.get(&claims.sid));
    let mut session = session.map(|it| felix_meta::SessionRecord::clone(it));
    let current = member.authority().apply_refreshes(session.as_mut_slice());
    current.await.map_err(Failure::failed)?;
    if session.is_none_or(|session| session.expires_at_ms <= now()) {
        let credential = member.credential(&member.settings.name).await?;
        member.home.save_credential(&credential)?;
        token.replace(&credential.felix_token);
    }
    Ok(())
}

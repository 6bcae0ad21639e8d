//! `doctor`: checks an installation from this machine, and says what to do about each problem.

mod findings;
mod history;
mod hosts;
mod instances;
mod quotas;
mod restores;
mod retention;
mod shards;
mod stuck;

use std::collections::BTreeMap;
use std::time::Duration;

use felix_controlplane_client::routes;
use felix_meta::health::{Names, Reason};
use felix_meta::http::{BrokerItem, HostStatus, MemberItem};
use felix_meta::installation::host_url;

use self::findings::{Finding, Findings, Status};
use super::App;
use super::backup::now_ms;
use super::cluster::host_api;
use crate::api::Api;
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, counted, escape_line};
use crate::settings::Settings;

/// The largest clock skew that `doctor` accepts. Token checks tolerate about a minute.
const CLOCK_SKEW_MS_MAX: i64 = 20_000;
/// The fewest days of validity that a certificate should have left. Certificates last 90 days and are renewed daily, so
/// a certificate with fewer days left shows that renewal is failing.
const CERTIFICATE_DAYS_MIN: u64 = 80;
const CHECK_AGAIN: Duration = Duration::from_secs(1);

pub(super) async fn run(app: &App, wait: bool) -> Result<(), Failure> {
    let settings = app.settings()?;
    let mut shown = String::new();
    let is_problem = |finding: &&Finding| finding.status == Status::Problem;
    let mut findings = check_all(app, &settings).await;
    while wait && let Some(problem) = findings.iter().find(is_problem) {
        let advice = problem.advice.as_deref().unwrap_or_default();
        let line = format!(
            "Waiting for {}: {} ({advice})",
            problem.check, problem.detail
        );
        if line != shown {
            app.output.note(&line);
            shown = line;
        }
        tokio::time::sleep(CHECK_AGAIN).await;
        findings = check_all(app, &settings).await;
    }
    show(app, &findings)?;
    match findings.iter().filter(is_problem).count() {
        0 => Ok(()),
        problems => Err(Failure::failed(format!(
            "found {}",
            counted(problems as u64, "problem")
        ))),
    }
}

async fn check_all(app: &App, settings: &Settings) -> Vec<Finding> {
    let mut findings = Findings::default();
    if settings.controlplane_urls().is_err() && settings.brokers().is_err() {
        let advice = "run `doctor` on a member of the control plane, set FELIX_CREDENTIALS, or select a context";
        findings.add(
            Status::Problem,
            "context",
            "no cluster is configured here",
            advice,
        );
        return findings.0;
    }
    let mut api = check_control_plane(app, settings, &mut findings).await;
    if let Some(found) = &api {
        let checked = check_cluster(app, settings, found, &mut findings).await;
        findings.expect(
            "cluster",
            checked,
            "use a context with node.view on the cluster",
        );
        // A leader needs a moment to notice that it has lost its majority. Its answers were then out of date.
        let mut later = Findings::default();
        let again = Box::pin(check_control_plane(app, settings, &mut later)).await;
        if again.is_none() {
            findings = later;
            api = None;
        }
    }
    let advice = match api {
        Some(_) => {
            "check that this context has a token for brokers, that the broker runs, and that its port is open for UDP or TCP"
        }
        None => {
            "repair the control plane first; then check that the broker runs and that its port is open"
        }
    };
    let connected = super::connect::connect(app, settings).await;
    if let Some(client) = findings.expect("clients", connected, advice) {
        findings.add(Status::Ok, "clients", "a broker accepts this context", "");
        if let Some(api) = &api {
            Box::pin(history::check(api, &client, &mut findings)).await;
        }
    }
    findings.causes_first()
}

fn is_not_ready(failure: &Failure) -> bool {
    failure.code.as_deref() == Some("not_ready")
}

/// Warns if a listing came from a control plane that cannot keep it current.
pub(super) async fn warn_if_stale(app: &App, api: &Api) {
    let ready = api.call(routes::ready()).await;
    if ready.as_ref().is_err_and(is_not_ready) {
        app.output.warn(
            "the control plane accepts no writes, so this list may be out of date; `felixctl doctor` asks each host",
        );
    }
}

/// Returns the control plane's API if it accepts writes.
async fn check_control_plane(
    app: &App,
    settings: &Settings,
    findings: &mut Findings,
) -> Option<Api> {
    let advice = "check that most members are running (`systemctl status felix`, or `kubectl get pods` on Kubernetes); if the host in this context is down or faulty, run `doctor` on another member";
    let api = findings.expect("control plane", app.controlplane(settings).await, advice)?;
    let ready = api.call(routes::ready()).await;
    let is_reached = ready.as_ref().is_err_and(is_not_ready);
    if findings.expect("control plane", ready, advice).is_some() {
        findings.add(Status::Ok, "control plane", "it accepts writes", "");
        return Some(api);
    }
    if is_reached {
        let named = name_silent_hosts(app, settings, &api, findings).await;
        findings.expect("hosts", named, advice);
    }
    None
}

/// Asks each host directly. Without a majority, the control plane cannot mark a broker as down.
async fn name_silent_hosts(
    app: &App,
    settings: &Settings,
    api: &Api,
    findings: &mut Findings,
) -> Result<(), Failure> {
    if !has_hosts(settings)? {
        return Ok(());
    }
    for broker in api.fetch_all(routes::cluster::brokers()).await? {
        let Some(url) = url_of_host(&broker).filter(|_| !broker.has_left()) else {
            continue;
        };
        let host = host_api(app, settings, &url).await?;
        if let Err(failure) = host.call(routes::cluster::host_status()).await {
            let check = format!("broker {}", broker.name());
            let advice = if failure.exit == Exit::Refused {
                "it runs, and refuses this machine; run `doctor` there, and switch this host off if it was replaced or removed"
            } else {
                "start it; if most members are permanently lost, restore a backup"
            };
            findings.add(Status::Problem, &check, failure.message, advice);
        }
    }
    Ok(())
}

/// Hosts always serve the control plane over HTTPS, so a cluster with an `http` address has no `felix-host`.
fn has_hosts(settings: &Settings) -> Result<bool, Failure> {
    Ok(settings.controlplane_url()?.starts_with("https://"))
}

fn url_of_host(broker: &BrokerItem) -> Option<String> {
    let spec = &broker.node.spec;
    host_url(&spec.client_addr, spec.kafka_addr.as_deref())
}

async fn check_cluster(
    app: &App,
    settings: &Settings,
    api: &Api,
    findings: &mut Findings,
) -> Result<(), Failure> {
    let brokers = api.fetch_all(routes::cluster::brokers()).await?;
    retention::check_hold(api, findings).await?;
    restores::check(api, findings).await?;
    quotas::check(app, findings).await;
    if brokers.is_empty() {
        findings.add(
            Status::Problem,
            "cluster",
            "no broker has registered",
            "start a broker, or read its log",
        );
        return instances::check(settings, findings).await;
    }
    retention::check_brokers(&brokers, findings);
    for broker in &brokers {
        stuck::check(broker.name(), &broker.node.status.stuck, findings);
    }
    let has_hosts = has_hosts(settings)?;
    let healthy = brokers
        .iter()
        .find(|it| it.placement.routable && it.node.status.problems.is_empty());
    let healthy = healthy.map(|it| it.node.spec.client_addr.as_str());
    let mut hosts = BTreeMap::new();
    for broker in &brokers {
        let name = broker.name();
        let endpoint = &broker.node.spec.client_addr;
        let check = format!("broker {name}");
        if broker.has_left() {
            shards::check_broker(&check, broker, findings);
            continue;
        }
        let is_live = broker.placement.routable;
        let mut problems = broker.node.status.problems.clone();
        let url = url_of_host(broker).filter(|_| has_hosts);
        if !is_live && let Some(url) = &url {
            hosts::probe(endpoint, url, healthy, &mut problems).await;
        }
        hosts::report(name, problems, findings);
        let has_fault = hosts::still_runs(name, findings);
        if !is_live {
            if url.is_none() && !has_fault {
                let reason = Reason::BrokerDown;
                let advice = reason.remedy(Names::broker(name)).to_string();
                let detail = format!("it is down ({endpoint})");
                findings.add_with_reason(Status::Problem, &check, detail, &advice, Some(reason));
            }
            continue;
        }
        findings.add(Status::Ok, &check, format!("it is live at {endpoint}"), "");
        shards::check_broker(&check, broker, findings);
        let Some(url) = url else {
            continue;
        };
        let api = host_api(app, settings, &url).await?;
        if has_fault {
            hosts.extend(hosts::status_if_quick(&api).await.map(|it| (name, it)));
            continue;
        }
        let asked = now_ms();
        match api.fetch(routes::cluster::host_status()).await {
            Ok(status) => {
                check_host(&check, &status, asked, findings);
                hosts::report(name, status.problems.clone(), findings);
                hosts.insert(name, status);
            }
            Err(failure) => {
                let advice = format!(
                    "if it runs felix-host, open the TCP port of {url}; joins and backups need it"
                );
                findings.add(Status::Warning, &check, failure.message, &advice);
            }
        }
    }
    let mut versions = hosts.values().map(|status| &status.version);
    if versions
        .next()
        .is_some_and(|first| versions.any(|other| other != first))
    {
        let each = hosts
            .iter()
            .map(|(name, status)| format!("{name} {}", status.version));
        findings.add(
            Status::Warning,
            "versions",
            format!(
                "the hosts run different releases: {}",
                Vec::from_iter(each).join(", ")
            ),
            "finish the upgrade",
        );
    }
    check_installation(&hosts, findings);
    if !hosts.is_empty() {
        let members = api.fetch(routes::cluster::members()).await?.items;
        // The host of a removed broker may still be a member.
        for broker in brokers.iter().filter(|it| it.has_left()) {
            if !absent_members(&members, &hosts).is_empty()
                && let Some(url) = url_of_host(broker)
                && let host = host_api(app, settings, &url).await?
                && let Ok(status) = host.fetch(routes::cluster::host_status()).await
            {
                hosts.insert(broker.name(), status);
            }
        }
        check_members(&members, &hosts, findings);
    } else {
        instances::check(settings, findings).await?;
    }
    let assignments = super::shard::settled(routes::cluster::assignments());
    shards::check_shards(&api.fetch_all(assignments).await?, brokers.len(), findings);
    Ok(())
}

fn check_host(check: &str, status: &HostStatus, asked_ms: i64, findings: &mut Findings) {
    let clock = status.now_ms.cast_signed();
    let skew = (clock - clock.clamp(asked_ms, now_ms().max(asked_ms))).abs();
    if skew > CLOCK_SKEW_MS_MAX {
        let detail = format!("its clock is {} s off from this machine's", skew / 1000);
        findings.add(
            Status::Problem,
            check,
            detail,
            "synchronise the clocks of both machines with NTP",
        );
        // The host counts its certificate's days by that clock.
        return;
    }
    let days = status.certificate_days_left;
    if days < CERTIFICATE_DAYS_MIN {
        let advice = "it is not being renewed; see the host's log (`journalctl -u felix`, or `kubectl logs` on Kubernetes)";
        findings.add(
            Status::Problem,
            check,
            format!("its certificate expires in {days} days"),
            advice,
        );
    }
}

fn check_installation(hosts: &BTreeMap<&str, HostStatus>, findings: &mut Findings) {
    if hosts
        .values()
        .any(|it| it.installation_is_separate == Some(false))
    {
        findings.add(
            Status::Warning,
            "installation",
            "the hosts' accounts are in an application tenant, whose administrators can take over the cluster",
            "upgrade every host, and run `felixctl cluster finalize`",
        );
    }
    if hosts
        .values()
        .any(|it| it.authority_is_rotating == Some(true))
    {
        findings.add(
            Status::Warning,
            "authority",
            "a rotation is under way, so the old authority is still trusted",
            "renew the credentials files, and run `felixctl cluster rotate-ca --finish`",
        );
    }
}

/// Describes the members that do not vote, or whose host did not answer.
fn absent_members(members: &[MemberItem], hosts: &BTreeMap<&str, HostStatus>) -> Vec<String> {
    let is_absent = |member: &&MemberItem| {
        let runs = |host: &HostStatus| {
            host.member == Some(member.member) && !hosts::has_stopped_member(host)
        };
        !member.votes() || !hosts.values().any(runs)
    };
    let describe = |it: &MemberItem| format!("member {} at {}", it.member, it.address);
    members.iter().filter(is_absent).map(describe).collect()
}

fn check_members(
    members: &[MemberItem],
    hosts: &BTreeMap<&str, HostStatus>,
    findings: &mut Findings,
) {
    let absent = absent_members(members, hosts);
    let voters = members.len() - absent.len();
    let repair = format!(
        "bring back the host of {}; replace it only if it is lost, or if its broker was removed",
        absent.join(", and of ")
    );
    let (status, advice) = match members.len() {
        all if voters < all => (Status::Problem, repair.as_str()),
        0..3 => (
            Status::Warning,
            "three members are needed to survive a failure; run `felixctl cluster invite`",
        ),
        _ => (Status::Ok, ""),
    };
    findings.add(
        status,
        "members",
        format!("{voters} of {} run and vote", members.len()),
        advice,
    );
}

fn show(app: &App, findings: &[Finding]) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[
        Field::plain("status"),
        Field::plain("check"),
        Field::plain("detail"),
        Field::plain("advice"),
        Field::plain("reason"),
        Field::plain("problem"),
    ];
    if app.output.is_json() {
        return Ok(app
            .output
            .report(&Report::list("felixctl.doctor/1", FIELDS, findings))?);
    }
    for finding in findings {
        let status = match finding.status {
            Status::Ok => "ok",
            Status::Warning => "warning",
            Status::Problem => "PROBLEM",
        };
        let line = escape_line(format!("{}: {}", finding.check, finding.detail).as_bytes());
        app.output.text(&format!("{status:8} {line}\n"))?;
        if let Some(advice) = &finding.advice {
            app.output
                .text(&format!("{:8} -> {}\n", "", escape_line(advice.as_bytes())))?;
        }
    }
    Ok(())
}

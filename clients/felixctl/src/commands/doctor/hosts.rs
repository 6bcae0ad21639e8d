//! Reports the problems of brokers' machines, and turns their remedies into advice.

use std::io::ErrorKind;
use std::time::Duration;

use felix_controlplane_client::routes;
use felix_meta::health::{HostProblem, Remedy};
use felix_meta::installation::{CLIENT_PORT, TCP_PORTS};
use serde::Deserialize as _;
use serde_json::Value;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;

use super::{CLOCK_SKEW_MS_MAX, Finding, Findings, Status};
use crate::api::Api;

const CONNECT_TIME: Duration = Duration::from_secs(1);
/// Long enough for TCP to repeat a lost packet.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// Reads a list of problems. Older releases send none.
pub(super) fn read(list: Option<&Value>) -> Vec<HostProblem> {
    let items = list.and_then(Value::as_array).into_iter().flatten();
    items
        .map(|it| HostProblem::deserialize(it).unwrap_or(HostProblem::Unknown))
        .collect()
}

/// Connects to a host that is down, to add what the cluster cannot see.
pub(super) async fn probe(address: &str, host: &Api, problems: &mut Vec<HostProblem>) {
    for problem in problems.iter_mut() {
        if let HostProblem::IncomingBlocked { ports, .. } = problem {
            ports.extend(silent_ports(address).await.unwrap_or_default());
        }
    }
    if problems.iter().any(HostProblem::explains_down) {
        return;
    }
    let address = address.to_owned();
    match timeout(ANSWER_TIME, TcpStream::connect(&address)).await {
        Ok(Ok(_)) => {
            if let Some(status) = status_if_quick(host).await {
                problems.extend(read(status.get("problems")));
            }
            if !problems.iter().any(HostProblem::explains_down) {
                problems.push(HostProblem::NoHeartbeats);
            }
        }
        Ok(Err(error)) if error.kind() == ErrorKind::ConnectionRefused => {
            problems.push(HostProblem::Stopped { address })
        }
        Ok(Err(_)) | Err(_) => problems.push(HostProblem::Unreachable { address }),
    }
}

/// Asks a host with a fault, which must not keep `doctor` waiting.
pub(super) async fn status_if_quick(host: &Api) -> Option<Value> {
    let answer = timeout(ANSWER_TIME, host.call(routes::host_status())).await;
    answer.ok()?.ok()
}

/// Whether a broker was found to run, although it may be marked down.
pub(super) fn still_runs(name: &str, findings: &Findings) -> bool {
    has_problem(name, findings, HostProblem::explains_down)
}

/// Whether a broker's machine did not answer, so that nothing is known about its data.
pub(super) fn is_unreachable(name: &str, findings: &Findings) -> bool {
    has_problem(name, findings, |it| {
        matches!(it, HostProblem::Unreachable { .. })
    })
}

fn has_problem(name: &str, findings: &Findings, wanted: fn(&HostProblem) -> bool) -> bool {
    let check = format!("broker {name}");
    let found = findings.0.iter().filter(|it| it.check == check);
    found.filter_map(|it| it.problem.as_ref()).any(wanted)
}

/// The ports of a host that neither accept nor refuse a connection.
async fn silent_ports(client_address: &str) -> Option<Vec<u16>> {
    let (name, client_port) = client_address.rsplit_once(':')?;
    let client_port: u16 = client_port.parse().ok()?;
    let mut probes = JoinSet::new();
    for default in TCP_PORTS {
        let port = client_port.checked_add(default - CLIENT_PORT)?;
        let connecting = timeout(CONNECT_TIME, TcpStream::connect(format!("{name}:{port}")));
        probes.spawn(async move { connecting.await.is_err().then_some(port) });
    }
    Some(probes.join_all().await.into_iter().flatten().collect())
}

pub(super) fn report(name: &str, problems: Vec<HostProblem>, findings: &mut Findings) {
    for problem in problems {
        let described = problem.describe();
        findings.0.push(Finding {
            status: status(&problem),
            check: format!("broker {name}"),
            detail: described.sentence,
            advice: Some(advice(described.remedy, name)),
            problem: Some(problem),
        });
    }
}

fn status(problem: &HostProblem) -> Status {
    match problem {
        HostProblem::ClockOff { seconds_ahead }
        | HostProblem::ClockJumped { seconds_ahead, .. } => {
            match seconds_ahead.saturating_abs() > CLOCK_SKEW_MS_MAX / 1000 {
                true => Status::Problem,
                false => Status::Warning,
            }
        }
        HostProblem::ClockUnconfirmed { .. } => Status::Warning,
        HostProblem::IncomingBlocked { .. }
        | HostProblem::OutgoingBlocked { .. }
        | HostProblem::SlowLink { .. }
        | HostProblem::SlowDisk { .. }
        | HostProblem::DiskStalled { .. }
        | HostProblem::Stopped { .. }
        | HostProblem::Unreachable { .. }
        | HostProblem::NoHeartbeats
        | HostProblem::KeyCopied { .. }
        | HostProblem::Unknown => Status::Problem,
    }
}

fn advice(remedy: Remedy, name: &str) -> String {
    let replace =
        format!("if it is permanently lost, run `felixctl cluster invite --replace {name}`");
    match remedy {
        Remedy::StartHost => format!("start it; {replace}"),
        Remedy::ReconnectHost => format!("check its power and its network; {replace}"),
        Remedy::CheckNetwork => {
            "look for dropped packets with `ip -s link`, and for other traffic on its link".into()
        }
        Remedy::CheckDisk => {
            "look for disk errors with `dmesg`, and for other programs that use the disk".into()
        }
        Remedy::OpenPorts => {
            "open these ports in its firewall; it then returns by itself, with its data".into()
        }
        Remedy::InspectHost => {
            "read its log, and check its disk and its outgoing connections".into()
        }
        Remedy::SetClock => "synchronise its clock with NTP".into(),
        Remedy::StartBrokers => {
            "start the brokers that are down, and synchronise all clocks with NTP".into()
        }
        Remedy::ReplaceKey => format!(
            "stop that process; to give {name} a new key, stop it, run `felixctl cluster invite --replace {name}`, and join with --keep-data"
        ),
    }
}

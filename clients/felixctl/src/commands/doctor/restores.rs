//! Reports what restores have left on single streams and caches: unfinished targets, holds and paused schedules.

use felix_controlplane_client::routes;
use felix_meta::http::RestoreItem;

use super::{Findings, Status};
use crate::api::Api;
use crate::exit::Failure;

pub(super) async fn check(api: &Api, findings: &mut Findings) -> Result<(), Failure> {
    let items = api.fetch(routes::restores()).await?.items;
    for item in &items {
        let [kind, tenant, namespace, name] = item.resource.parts();
        let subject = format!("{kind} {tenant}/{namespace}/{name}");
        if item.restoring {
            let detail = format!("{subject} is being restored, and clients cannot use it yet");
            let advice = format!(
                "if the restore was interrupted, repeat it, or run `felixctl {kind} rm {}`",
                arguments(item)
            );
            findings.add(Status::Warning, "restore", detail, &advice);
        }
        if let Some(until) = item.retention_held_until_ms {
            let until = felix_process::show_time(until.cast_signed());
            let detail = format!("no record of {subject} is removed for its age until {until}");
            let advice = format!(
                "read or copy the old records that you need by then; `felixctl cluster hold-retention --stream {}` extends or ends the hold",
                arguments(item)
            );
            findings.add(Status::Warning, "retention hold", detail, &advice);
        }
    }
    let paused: Vec<_> = items.iter().filter(|it| it.schedules_paused).collect();
    let (subject, target) = match paused.as_slice() {
        [] => return Ok(()),
        [only] => (
            only.resource.to_string().replacen(':', " ", 1),
            arguments(only),
        ),
        all => (format!("{} streams", all.len()), "--all".to_owned()),
    };
    let detail =
        format!("the schedules of {subject} are paused, so no scheduled record is appended");
    let advice = format!("unless this is a rehearsal, run `felixctl schedule resume {target}`");
    findings.add(Status::Warning, "schedules", detail, &advice);
    Ok(())
}

/// The arguments that name the stream or cache in a command.
fn arguments(item: &RestoreItem) -> String {
    let [_, tenant, namespace, name] = item.resource.parts();
    format!("{name} --tenant {tenant} --namespace {namespace}")
}

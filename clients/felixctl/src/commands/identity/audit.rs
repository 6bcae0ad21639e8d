//! `audit ls | tail | verify | export | retention`.

use std::collections::VecDeque;
use std::time::Duration;

use felix_controlplane_client::routes::{self, TenantRoutes};
use felix_meta::audit::{By, ChainHead, verify};
use felix_meta::http::{AuditPage, AuditRetention};
use serde::Deserialize as _;
use serde_json::{Value, json};

use super::tenant;
use crate::api::Api;
use crate::cli::{AuditCommand, AuditFilter, AuditLs};
use crate::commands::App;
use crate::confirm::{self, Confirmation};
use crate::exit::{Exit, Failure};
use crate::output::{Field, Report, counted, escape_json, row, show_ms};

/// The number of records to request per page.
const PAGE_LINES: usize = 1_000;
/// How often `tail` asks for more.
const PAUSE: Duration = Duration::from_secs(1);

const FIELDS: &[Field] = &[
    Field::plain("seq"),
    Field::shown("at_ms", show_ms),
    Field::shown("by", by),
    Field::plain("what"),
    Field::plain("target"),
    Field::plain("before"),
    Field::plain("after"),
];

pub(in crate::commands) async fn run(app: &App, command: AuditCommand) -> Result<(), Failure> {
    let (api, tenant) = tenant(app).await?;
    let log = |filter| Log {
        api,
        tenant,
        filter,
    };
    let everything = |cluster| AuditFilter {
        cluster,
        ..AuditFilter::default()
    };
    match command {
        AuditCommand::Ls(args) => list(app, &log(args.filter.clone()), &args).await,
        AuditCommand::Tail(filter) => tail(app, &log(filter)).await,
        AuditCommand::Verify { cluster } => check(app, &log(everything(cluster))).await,
        AuditCommand::Export { cluster, after } => {
            export(app, &log(everything(cluster)), after).await
        }
        AuditCommand::Retention { keep, forever, yes } => {
            let seconds = keep.map(whole_seconds).transpose()?;
            let wanted = (forever || seconds.is_some()).then_some(AuditRetention { seconds });
            retain(app, wanted, yes.into()).await
        }
    }
}

/// The tenant's or the cluster's audit log, with a filter.
struct Log {
    api: Api,
    tenant: TenantRoutes,
    filter: AuditFilter,
}

impl Log {
    /// Returns a page of the records after a sequence number, oldest first. With a filter, a page may be empty even
    /// though more follow.
    async fn page(&self, after: u64) -> Result<AuditPage, Failure> {
        let filter = &self.filter;
        let mut route = match filter.cluster {
            true => routes::audit(&after, &PAGE_LINES),
            false => self.tenant.audit(&after, &PAGE_LINES),
        };
        for (name, value) in [("principal", &filter.principal), ("what", &filter.what)] {
            if let Some(value) = value {
                route = route.query(name, value);
            }
        }
        let page = self.api.fetch(route).await?;
        if page.next_after.is_some_and(|next| next <= after) {
            return Err(Failure::failed(
                "the control plane returned the same audit page twice",
            ));
        }
        Ok(page)
    }
}

async fn list(app: &App, log: &Log, args: &AuditLs) -> Result<(), Failure> {
    let mut newest = VecDeque::new();
    // Read backwards from the end of the log, in growing windows. Without a filter, the first window is enough.
    let mut end = log.page(u64::MAX).await?.head.seq;
    // Fetch one event more than the limit, to find out whether the list is truncated.
    let wanted = args.limit.saturating_add(1);
    let mut window = wanted as u64;
    while end > args.after && newest.len() < wanted {
        let start = end.saturating_sub(window).max(args.after);
        let mut found = VecDeque::new();
        let mut after = Some(start);
        while let Some(from) = after.filter(|from| *from < end) {
            let page = log.page(from).await?;
            found.extend(page.items.into_iter().filter(|item| item.seq <= end));
            found.drain(..found.len().saturating_sub(wanted - newest.len()));
            after = page.next_after;
        }
        found.append(&mut newest);
        newest = found;
        end = start;
        window = window.saturating_mul(8);
    }
    let more = newest.len() > args.limit && newest.pop_front().is_some();
    app.output
        .report(&Report::list("felixctl.audit.ls/1", FIELDS, newest))?;
    if more {
        app.output.warn_of_more(args.limit as u64);
    }
    Ok(())
}

/// Prints new records as they arrive. JSON output is one document per line, because the list never ends.
async fn tail(app: &App, log: &Log) -> Result<(), Failure> {
    let mut after = log.page(0).await?.head.seq;
    loop {
        let page = log.page(after).await?;
        for item in &page.items {
            let report = Report::list("felixctl.audit.ls/1", FIELDS, [item]);
            let text = match app.output.is_json() {
                true => report.ndjson(),
                false => report.row(app.output.style),
            };
            app.output.text(&text)?;
        }
        match page.next_after {
            Some(next) => after = next,
            None => {
                after = page.head.seq;
                tokio::time::sleep(PAUSE).await;
            }
        }
    }
}

async fn check(app: &App, log: &Log) -> Result<(), Failure> {
    row! { struct Row { whole: bool, lines: u64, head: String } }
    let mut head = ChainHead::default();
    let mut after = Some(0);
    let mut said = ChainHead::default();
    while let Some(from) = after {
        let page = log.page(from).await?;
        if let Some(seq) = page.expired {
            let hash = page
                .items
                .first()
                .map_or(&page.head.hash, |it| &it.prev)
                .clone();
            app.output.say(&format!(
                "lines up to {seq} have passed the retention; the last had the hash {hash}"
            ))?;
            head = ChainHead { seq, hash };
        }
        head = verify(&head, &page.items).map_err(|why| broken(&why.to_string()))?;
        after = page.next_after;
        said = page.head;
    }
    if head != said {
        return Err(broken(&format!(
            "it ends at line {}, but should end at line {}",
            head.seq, said.seq
        )));
    }
    let shown = Row {
        whole: true,
        lines: head.seq,
        head: head.hash,
    };
    app.output.one("felixctl.audit.verify/1", &shown)?;
    Ok(app
        .output
        .say("the hash chain is intact; keep a copy of the head hash, so that you can detect truncation later")?)
}

/// Prints whole items, so that their hashes can be checked without Felix.
async fn export(app: &App, log: &Log, after: u64) -> Result<(), Failure> {
    let mut after = Some(after);
    while let Some(from) = after {
        let page = log.page(from).await?;
        if let Some(seq) = page.expired {
            let first = from + 1;
            app.output.warn(&format!(
                "lines {first} to {seq} have passed the retention, and are not exported"
            ));
        }
        for item in &page.items {
            let line = json!(item).to_string();
            app.output.text(&format!("{}\n", escape_json(&line)))?;
        }
        after = page.next_after;
    }
    Ok(())
}

fn whole_seconds(keep: Duration) -> Result<u32, Failure> {
    let seconds = u32::try_from(keep.as_secs()).ok().filter(|it| *it > 0);
    seconds.ok_or_else(|| {
        Failure::usage(
            "--keep must be between one second and 136 years; --forever keeps every event",
        )
    })
}

/// Sets the retention if one is wanted, and shows it.
async fn retain(
    app: &App,
    wanted: Option<AuditRetention>,
    asking: Confirmation,
) -> Result<(), Failure> {
    const FIELDS: &[Field] = &[Field::plain("seconds")];
    let api = app.controlplane(&app.settings()?).await?;
    let mut retention = api.fetch(routes::audit_retention().linearizable()).await?;
    if let Some(wanted) = wanted {
        if let Some(seconds) = wanted.seconds
            && retention.seconds.is_none_or(|before| seconds < before)
        {
            let what = format!(
                "deletes the audit events of all tenants that are older than {}. \
                 `felixctl audit export --cluster` saves them first",
                age(seconds)
            );
            confirm::accept(&what, "audit", asking)?;
        }
        retention = api.fetch(routes::set_audit_retention(&wanted)).await?;
    }
    if app.output.is_json() {
        let report = Report::one("felixctl.audit.retention/1", FIELDS, &retention);
        return Ok(app.output.report(&report)?);
    }
    let kept = retention.seconds.map_or_else(|| "ever".into(), age);
    Ok(app
        .output
        .text(&format!("The audit log keeps events for {kept}.\n"))?)
}

fn age(seconds: u32) -> String {
    const DAY: u64 = 24 * 3600;
    match u64::from(seconds) {
        seconds if seconds.is_multiple_of(DAY) => counted(seconds / DAY, "day"),
        seconds => counted(seconds, "second"),
    }
}

fn broken(why: &str) -> Failure {
    Failure::new(
        Exit::Conflict,
        format!("the audit log was tampered with: {why}"),
    )
    .with_code("chain_broken")
}

fn by(value: &Value) -> String {
    match By::deserialize(value) {
        Ok(by) => format!("{} from {}", by.principal, by.from),
        Err(_) => "-".into(),
    }
}

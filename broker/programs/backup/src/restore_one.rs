//! Restores one stream or cache into a running cluster.
//!
//! The control plane creates a target that brokers treat as missing. Its shards, their history and its Kafka groups are
//! then uploaded, and the control plane opens the target to clients.

mod upload;

use std::sync::Arc;

use felix_backup::{Backup, Encryption, Expiry, Failure, Selection};
use felix_controlplane_client::{Api, CallFailed, TokenSource};
use felix_meta::http::RestoreEnd;
use felix_meta::{
    CacheRecord, Catalogue, Conflict, Refused, ResourceId, ResourceRecord, StorageItem,
    StreamRecord,
};
use felix_model::Remedy;

use self::upload::{Uploaded, Uploader};
use crate::create::{Cluster, Connection, conflict, retrying};

/// The stream or cache to restore, and how.
#[derive(Debug, clap::Args)]
pub(crate) struct Arguments {
    /// Its name in the backup, as stream:TENANT/NAMESPACE/NAME or cache:TENANT/NAMESPACE/NAME
    #[arg(value_parser = |text: &str| ResourceId::try_from(text.to_owned()))]
    resource: ResourceId,
    /// The backup
    #[arg(long)]
    from: String,
    /// Another name in the same namespace
    #[arg(long = "as", value_name = "NAME")]
    rename: Option<String>,
    /// Only check the backup and the target
    #[arg(long)]
    dry_run: bool,
    /// Append no scheduled record until an operator resumes the stream's schedules
    #[arg(long)]
    pause_schedules: bool,
    /// If history that the backup left out is gone, start those shards after the gap
    #[arg(long)]
    accept_loss: bool,
    #[command(flatten)]
    encryption: Encryption,
    #[command(flatten)]
    connection: Connection,
}

/// The result of a restore or a dry run.
pub(crate) struct Report {
    source: ResourceId,
    /// The target as it is now, or as a dry run asked for it.
    target: ResourceRecord,
    is_restored: bool,
    shards: usize,
    bytes: u64,
    began_at_ms: u64,
    expiries: Vec<Expiry>,
    /// The Kafka groups that have their positions again. A dry run does not know them.
    kafka_groups: Vec<String>,
    warnings: Vec<String>,
}

pub(crate) async fn run(arguments: &Arguments) -> Result<Report, Failure> {
    let backup = Backup::open(&arguments.from, &arguments.encryption, crate::events()).await?;
    let selection = backup.select(&arguments.resource).await?;
    let mut target = arguments.target(&selection.record)?;
    let mut cluster = Cluster::new(&arguments.connection, false)?;
    let catalogue = cluster.try_catalogue().await?;
    let checked = catalogue.check_restore(&target);
    checked.map_err(|refused| explain(refused, &target.id()))?;
    let mut warnings = Vec::from_iter(warn_of_copies(&target, &catalogue));
    warnings.extend(warn_of_size_limit(&selection, &catalogue));
    warnings.extend(Box::pin(warn_of_quota(&cluster, &catalogue, &selection)).await?);
    let mut expiries = Vec::new();
    let mut uploaded = Uploaded::default();
    if arguments.dry_run {
        expiries = Box::pin(selection.check(arguments.accept_loss)).await?;
    } else {
        cluster.find_ports(&catalogue).await;
        let restoring = restore(&cluster, &selection, &target, arguments.accept_loss);
        (target, uploaded) = Box::pin(restoring).await?;
    }
    if matches!(target, ResourceRecord::Stream(_)) {
        eprintln!("{}", crate::REPEATS_JOBS);
    }
    warnings.extend(uploaded.warnings);
    Ok(Report {
        source: arguments.resource.clone(),
        target,
        is_restored: !arguments.dry_run,
        shards: selection.shards.len(),
        bytes: selection.bytes().saturating_add(selection.history_bytes()),
        began_at_ms: backup.summary().began_at_ms,
        expiries,
        kafka_groups: uploaded.kafka_groups,
        warnings,
    })
}

impl Arguments {
    /// The record to ask the control plane for.
    fn target(&self, source: &ResourceRecord) -> Result<ResourceRecord, Failure> {
        let [.., own_name] = self.resource.parts();
        let name = self.rename.as_deref().unwrap_or(own_name);
        let invalid = |error| Failure::Invalid(format!("invalid --as: {error}"));
        Ok(match source {
            ResourceRecord::Stream(stream) => ResourceRecord::Stream(Arc::new(StreamRecord {
                stream: name.parse().map_err(invalid)?,
                schedules_paused: self.pause_schedules,
                ..StreamRecord::clone(stream)
            })),
            ResourceRecord::Cache(cache) => ResourceRecord::Cache(Arc::new(CacheRecord {
                cache: name.parse().map_err(invalid)?,
                ..CacheRecord::clone(cache)
            })),
        })
    }
}

fn warn_of_copies(target: &ResourceRecord, catalogue: &Catalogue) -> Option<String> {
    let brokers = catalogue.cluster().replication_factor_max();
    let copies = target.copies();
    let why = format!("it had {copies} copies, but gets only {brokers}, one for each broker");
    (copies > brokers).then_some(why)
}

/// The hold on retention covers only the age of records.
fn warn_of_size_limit(selection: &Selection<'_>, catalogue: &Catalogue) -> Option<String> {
    let ResourceRecord::Stream(stream) = &selection.record else {
        return None;
    };
    let quota = catalogue.effective(
        stream.tenant_id.as_str(),
        Some(stream.namespace.as_str()),
        None,
    );
    let limit = quota
        .stream_retention_bytes
        .filter(|it| *it < selection.shard_bytes_max())?;
    Some(format!(
        "the quota `stream_retention_bytes` keeps only about {} of each shard, so its older records are deleted within seconds; to keep them, raise that quota before you restore it",
        felix_process::show_size(limit)
    ))
}

/// A storage quota does not stop an operator's restore, but the tenant's writes fail afterwards.
async fn warn_of_quota(
    cluster: &Cluster<'_>,
    catalogue: &Catalogue,
    selection: &Selection<'_>,
) -> Result<Option<String>, Failure> {
    let resource = selection.record.id();
    let [_, tenant, namespace, _] = resource.parts();
    let Some(tenant) = tenant
        .parse()
        .ok()
        .filter(|_| catalogue.limits_storage(tenant))
    else {
        return Ok(None);
    };
    let items = match api(cluster).await?.storage(&tenant).await {
        Ok(items) => items,
        Err(error) => {
            return Ok(Some(format!(
                "cannot tell whether it fits the storage quota: {error}"
            )));
        }
    };
    let copies = selection
        .record
        .copies()
        .min(catalogue.cluster().replication_factor_max());
    let on_disks = selection.bytes().saturating_mul(copies.into());
    let added = on_disks.saturating_add(selection.history_bytes());
    let mut own = items
        .iter()
        .filter(|it| it.scope == "tenant" || it.name == namespace);
    Ok(own.find_map(|StorageItem { scope, name, bytes, limit_bytes, .. }| {
        let limit = limit_bytes.filter(|limit| bytes.saturating_add(added) >= *limit)?;
        Some(format!(
            "with it, {scope} {name} is past its storage quota of {}, so its new records are refused; {}",
            felix_process::show_size(limit),
            Remedy::FreeQuota
        ))
    }))
}

async fn restore(
    cluster: &Cluster<'_>,
    selection: &Selection<'_>,
    wanted: &ResourceRecord,
    accept_loss: bool,
) -> Result<(ResourceRecord, Uploaded), Failure> {
    let begin = || async {
        api(cluster)
            .await?
            .begin_restore(wanted)
            .await
            .map_err(refusal)
    };
    let end = RestoreEnd {
        resource: wanted.id(),
        incarnation: retrying(begin).await?.incarnation(),
        replication_factor: wanted.copies(),
    };
    let uploader = Uploader {
        cluster,
        selection,
        target: &end,
    };
    let uploaded = Box::pin(uploader.upload_all(accept_loss)).await;
    if uploaded.is_err() {
        let abandon = async {
            api(cluster)
                .await?
                .abandon_restore(&end)
                .await
                .map_err(refusal)
        };
        if let Err(error) = Box::pin(abandon).await {
            let resource = &end.resource;
            eprintln!(
                "warning: the unfinished {resource} stays until you repeat the restore, or remove it: {error}"
            );
        }
    }
    let uploaded = uploaded?;
    let finished = retrying(|| async {
        api(cluster)
            .await?
            .finish_restore(&end)
            .await
            .map_err(refusal)
    });
    Ok((finished.await?, uploaded))
}

async fn api(cluster: &Cluster<'_>) -> Result<Api, Failure> {
    let token = cluster.token().await?;
    Ok(cluster.api.with_token(TokenSource::fixed(&token)))
}

fn explain(refused: Refused, target: &ResourceId) -> Failure {
    let message = refused.to_string();
    match refused {
        Refused::Invalid(_) => Failure::Invalid(message),
        Refused::Missing(_) => {
            let [_, _, namespace, _] = target.parts();
            let remedy = Remedy::CreateNamespace { namespace };
            Failure::NotFound(format!("the cluster has {message}; {remedy}"))
        }
        Refused::Conflict(Conflict::Cluster(conflict)) => Failure::Conflict {
            code: conflict.code(),
            message,
        },
        Refused::Conflict(Conflict::ShardQuota { .. }) => Failure::Conflict {
            code: "quota_exceeded",
            message,
        },
        Refused::Conflict(_) => Failure::Conflict {
            code: "conflict",
            message,
        },
    }
}

fn refusal(error: CallFailed) -> Failure {
    let CallFailed::Refused {
        status: status @ ..500,
        code,
        message,
    } = error
    else {
        return Failure::Unavailable(error.to_string());
    };
    match status {
        401 | 403 => Failure::Refused(message),
        404 => Failure::NotFound(message),
        409 => conflict(&code, message),
        _ => Failure::Invalid(message),
    }
}

impl Report {
    pub(crate) fn print_json(&self) {
        self.warn();
        let report = serde_json::json!({
            "schema": format!("felixctl.{}.restore/1", self.source.parts()[0]), "source": self.source,
            "target": self.target.id(), "restored": self.is_restored, "shards": self.shards, "bytes": self.bytes,
            "began_at_ms": self.began_at_ms, "retention": self.expiries, "kafka_groups": self.kafka_groups,
            "warnings": self.warnings,
        });
        println!("{report}");
    }

    pub(crate) fn print(&self) {
        self.warn();
        let id = self.target.id();
        let [kind, _, _, name] = id.parts();
        let outcome = match self.is_restored {
            true => "is restored",
            false => "can be restored",
        };
        let taken = felix_process::show_time(self.began_at_ms.cast_signed());
        let size = felix_process::show_size(self.bytes);
        println!("{kind} {name} {outcome} as it was at {taken} ({size})");
        self.expiries.iter().for_each(|it| println!("{it}"));
        if !self.is_restored {
            return;
        }
        if !self.kafka_groups.is_empty() {
            // Any client chooses a group's name, so it is quoted.
            println!(
                "These Kafka groups have their offsets again: {:?}",
                self.kafka_groups
            );
        }
        if self.target.copies() > 1 {
            println!("Its other copies are being made; {}.", Remedy::AwaitCopies);
        }
        let ResourceRecord::Stream(stream) = &self.target else {
            return;
        };
        if let Some(until) = stream.retention_held_until_ms {
            let until = felix_process::show_time(until.0.cast_signed());
            let remedy = Remedy::HoldStream { name };
            println!("No record is removed for its age until {until}; {remedy}.");
        }
        if stream.schedules_paused {
            println!(
                "Its schedules are paused; {}.",
                Remedy::ResumeSchedules { name }
            );
        }
    }

    fn warn(&self) {
        for warning in &self.warnings {
            eprintln!("warning: {warning}");
        }
    }
}

//! Restores one stream or cache into a running cluster.
//!
//! The control plane creates a target that brokers treat as missing. Each shard's archive is then uploaded to its
//! leader, and the control plane opens the target to clients.

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt as _;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use felix_backup::{Backup, Encryption, Expiry, Failure, Selection};
use felix_controlplane_client::routes::quote;
use felix_controlplane_client::{Api, CallFailed, TokenSource};
use felix_meta::http::RestoreEnd;
use felix_meta::{CacheRecord, Conflict, Refused, ResourceId, ResourceRecord, StreamRecord};
use felix_model::{Remedy, ShardIndex};
use http_body::Frame;
use http_body_util::StreamBody;

use crate::create::{Cluster, Connection, RETRY_TIME, conflict, retrying, send, warn_of_retry};

const CHUNK_BYTES: usize = 1 << 20;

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
    let warnings = warnings(&target, catalogue.cluster().replication_factor_max());
    let mut expiries = Vec::new();
    if arguments.dry_run {
        expiries = selection.check().await?;
    } else {
        cluster.look_for_hosts(&catalogue).await;
        target = Box::pin(restore(&cluster, &selection, &target)).await?;
    }
    Ok(Report {
        source: arguments.resource.clone(),
        target,
        is_restored: !arguments.dry_run,
        shards: selection.shards.len(),
        bytes: selection.bytes(),
        began_at_ms: backup.summary().began_at_ms,
        expiries,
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

fn warnings(target: &ResourceRecord, brokers: u32) -> Vec<String> {
    let mut warnings = Vec::new();
    if let ResourceRecord::Stream(_) = target {
        let why = "the committed offsets of Kafka's groups are not restored; set them before their consumers start";
        warnings.push(why.to_owned());
    }
    let copies = target.copies();
    if copies > brokers {
        warnings.push(format!(
            "it had {copies} copies, but gets only {brokers}, one for each broker"
        ));
    }
    warnings
}

async fn restore(
    cluster: &Cluster<'_>,
    selection: &Selection<'_>,
    wanted: &ResourceRecord,
) -> Result<ResourceRecord, Failure> {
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
    let upload = async |shard, file| {
        let shard = Shard {
            source: &selection.record,
            target: &end,
            index: shard,
            archive: Arc::new(file),
        };
        Box::pin(shard.upload(cluster)).await
    };
    if let Err(failure) = selection.for_each_archive(upload).await {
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
        return Err(failure);
    }
    retrying(|| async {
        api(cluster)
            .await?
            .finish_restore(&end)
            .await
            .map_err(refusal)
    })
    .await
}

async fn api(cluster: &Cluster<'_>) -> Result<Api, Failure> {
    let token = cluster.token().await?;
    Ok(cluster.api.with_token(TokenSource::fixed(&token)))
}

/// One shard on its way to its leader.
struct Shard<'a> {
    source: &'a ResourceRecord,
    target: &'a RestoreEnd,
    index: ShardIndex,
    archive: Arc<File>,
}

impl Shard<'_> {
    /// Uploads the shard, and retries for a while if its leader is unavailable.
    async fn upload(&self, cluster: &Cluster<'_>) -> Result<(), Failure> {
        let name = format!("{}/{}", self.target.resource, self.index);
        let mut deadline = None;
        loop {
            let why = match Box::pin(self.try_upload(cluster)).await {
                Err(Failure::Unavailable(why)) => format!("cannot upload {name}: {why}"),
                Err(Failure::Damaged(why)) => {
                    return Err(Failure::Damaged(format!("{name}: {why}")));
                }
                Err(Failure::Conflict { code, message }) => {
                    let message = format!("cannot upload {name}: {message}");
                    return Err(Failure::Conflict { code, message });
                }
                outcome => return outcome,
            };
            if deadline.is_none() {
                warn_of_retry(&why);
            }
            if *deadline.get_or_insert_with(|| Instant::now() + RETRY_TIME) < Instant::now() {
                return Err(Failure::Unavailable(format!("{why}; nothing was restored")));
            }
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
    }

    async fn try_upload(&self, cluster: &Cluster<'_>) -> Result<(), Failure> {
        let catalogue = cluster.try_catalogue().await?;
        let brokers = catalogue.cluster();
        let assignment = brokers.assignment(&self.target.resource, self.index);
        let Some(leader) = assignment.and_then(|it| brokers.broker(it.leader)) else {
            return Err(Failure::Conflict {
                code: "restore_overtaken",
                message: "it was removed during the restore".into(),
            });
        };
        let route = format!(
            "upload?resource={}&incarnation={}&shard={}&source={}&source_incarnation={}&bytes={}",
            quote(&self.target.resource.to_string()),
            self.target.incarnation,
            self.index,
            quote(&self.source.id().to_string()),
            self.source.incarnation(),
            self.archive.metadata()?.len(),
        );
        let request = cluster.post(leader, &route).await?.body(self.body());
        cluster.unless_down(leader, send(request)).await.map(drop)
    }

    fn body(&self) -> reqwest::Body {
        let archive = Arc::clone(&self.archive);
        let mut position = 0;
        let mut read = move || -> io::Result<Option<Frame<Bytes>>> {
            let mut chunk = vec![0; CHUNK_BYTES];
            let count = archive.read_at(&mut chunk, position)?;
            chunk.truncate(count);
            position += count as u64;
            Ok((count > 0).then(|| Frame::data(chunk.into())))
        };
        let frames = std::iter::from_fn(move || read().transpose());
        reqwest::Body::wrap(StreamBody::new(futures_util::stream::iter(frames)))
    }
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
            "began_at_ms": self.began_at_ms, "retention": self.expiries, "warnings": self.warnings,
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

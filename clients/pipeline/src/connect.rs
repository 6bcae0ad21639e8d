//! Opens the sources and sinks that a plan names.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use ring::hmac;

use crate::config::file::{Delivery, Start};
use crate::config::{Cluster, Input, Plan, SOURCE_TOPIC, Target};
use crate::engine::Endpoints;
use crate::event_id::EventIds;
use crate::expression::Secrets;
use crate::failure::{Failure, Outcome};
use crate::felix::{self, CacheSink, Connection, CounterSink, StreamSink, StreamSource, Tables};
use crate::file::{self, FileSink, FileSource};
use crate::kafka::{self, TopicSink, TopicSource};
use crate::limits::FILE_BYTES_MAX;
use crate::record::{Partition, Position};
use crate::sink::{Lookup, Sink};
use crate::source::{Feed, Seek, Source};
use crate::webhook::Webhook;

pub(crate) struct Connector<'a> {
    plan: &'a Plan,
    felix: Option<Connection>,
    source: OnceLock<Arc<dyn Source>>,
    /// The Kafka clusters whose login was tried.
    logins: Mutex<BTreeSet<String>>,
}

impl<'a> Connector<'a> {
    pub(crate) async fn new(plan: &'a Plan) -> Outcome<Self> {
        let felix = if plan.uses_felix() {
            Some(Connection::open(plan).await?)
        } else {
            None
        };
        Ok(Self {
            plan,
            felix,
            source: OnceLock::new(),
            logins: Mutex::default(),
        })
    }

    /// Opens the source and the sinks. Fails if a topic, stream, cache, file or schema is missing.
    pub(crate) async fn endpoints(&self) -> Outcome<Endpoints> {
        let source = self.source()?;
        let partitions = source
            .partitions()
            .await
            .map_err(|failure| failure.during("source"))?;
        self.refuse_loops(&partitions).await?;
        self.plan.find_fixed_schemas().await?;
        let mut sinks = Vec::new();
        for destination in &self.plan.destinations {
            sinks.push(self.sink(&destination.target, &destination.name).await?);
        }
        let dead_letters = match &self.plan.dead_letters {
            Some(letters) => Some(self.sink(&letters.target, "dead_letters").await?),
            None => None,
        };
        Ok(Endpoints {
            source,
            sinks,
            dead_letters,
            lookup: self.lookup(),
        })
    }

    /// Fails if the pipeline would read its own output. `partitions` are the source's partitions.
    pub(crate) async fn refuse_loops(&self, partitions: &[Partition]) -> Outcome {
        let destinations = self.plan.destinations.iter().map(|to| &to.target);
        for target in destinations.chain(self.plan.dead_letters.iter().map(|to| &to.target)) {
            if let Target::Topic(topic) = target {
                self.try_login(&topic.cluster)?;
            }
        }
        crate::loops::check(self.plan, self.felix.as_ref(), partitions).await
    }

    /// Tests the login before the first request to a cluster. If the login is refused, a request would time out without
    /// saying why.
    fn try_login(&self, cluster: &Cluster) -> Outcome {
        if !self.logins.lock().contains(&cluster.name) {
            kafka::try_login(cluster, &self.plan.directory)?;
            self.logins.lock().insert(cluster.name.clone());
        }
        Ok(())
    }

    pub(crate) fn source(&self) -> Outcome<Arc<dyn Source>> {
        if let Some(source) = self.source.get() {
            return Ok(source.clone());
        }
        let source = self.open_source()?;
        Ok(self.source.get_or_init(|| source).clone())
    }

    fn open_source(&self) -> Outcome<Arc<dyn Source>> {
        Ok(match &self.plan.input {
            Input::Topics(cluster, topics) => {
                self.try_login(cluster)?;
                Arc::new(TopicSource::new(self.plan, cluster, topics)?)
            }
            Input::Streams(streams) => {
                Arc::new(StreamSource::new(self.plan, self.felix()?, streams))
            }
            Input::File(path, format) => Arc::new(FileSource::new(path, *format)),
        })
    }

    pub(crate) async fn sink(&self, target: &Target, name: &str) -> Outcome<Arc<dyn Sink>> {
        self.open_sink(target, name)
            .await
            .map_err(|failure| failure.during(name))
    }

    async fn open_sink(&self, target: &Target, name: &str) -> Outcome<Arc<dyn Sink>> {
        Ok(match target {
            Target::Topic(topic) => {
                self.try_login(&topic.cluster)?;
                let mut destinations = self.plan.destinations.iter();
                let model = match destinations.find(|own| std::ptr::eq(&own.target, target)) {
                    Some(destination) if topic.create => Some((self.source()?, destination)),
                    Some(_) | None => None,
                };
                Arc::new(TopicSink::connect(self.plan, topic, model).await?)
            }
            Target::Stream(stream, partitioning) => {
                if self.plan.delivery == Delivery::ExactlyOnce {
                    self.felix()?.refuse_in_memory(stream).await?;
                }
                Arc::new(StreamSink::connect(self.felix()?, stream, *partitioning, name).await?)
            }
            Target::Cache(cache, ttl) => Arc::new(CacheSink {
                cache: self.existing_cache(cache).await?,
                ttl: *ttl,
            }),
            Target::Counter(cache) => {
                self.existing_cache(cache).await?;
                let counter = self
                    .felix()?
                    .client
                    .counter(cache)
                    .map_err(felix::failure)?;
                Arc::new(CounterSink {
                    counter,
                    ids: EventIds::new(self.plan, name),
                })
            }
            Target::Webhook(webhook) => Arc::new(Webhook::open(self.plan, name, webhook)?),
            Target::File(path, format) => Arc::new(FileSink::open(path, *format)?),
        })
    }

    /// Opens a cache, and tries a read to check that it exists. Ignores every error except `not_found`, because a
    /// write-only token cannot read.
    pub(crate) async fn existing_cache(&self, name: &str) -> Outcome<felix_client::Cache> {
        let cache = self.felix()?.client.cache(name).map_err(felix::failure)?;
        match cache.get(name).await {
            Err(error) if error.code() == "not_found" => Err(felix::failure(error)),
            Ok(_) | Err(_) => Ok(cache),
        }
    }

    pub(crate) fn lookup(&self) -> Option<Arc<dyn Lookup>> {
        Some(Arc::new(Tables(self.felix.as_ref()?.client.clone())))
    }

    pub(crate) fn status_cache(&self) -> Option<felix_client::Cache> {
        let name = self
            .plan
            .felix
            .as_ref()
            .and_then(|felix| felix.status_cache.as_deref());
        self.felix
            .as_ref()?
            .client
            .cache(name.unwrap_or("pipelines"))
            .ok()
    }

    /// Reads all current records of a topic, stream or file.
    pub(crate) async fn scan(&self, target: &Target) -> Outcome<Box<dyn Feed>> {
        match target {
            Target::Topic(topic) => {
                self.try_login(&topic.cluster)?;
                kafka::scan(topic, &self.plan.directory).await
            }
            Target::Stream(stream, _) => felix::scan(self.felix()?, stream).await,
            Target::File(path, format) if !file::is_standard(path) => Ok(file::scan(path, *format)),
            Target::File(..) | Target::Cache(..) | Target::Counter(_) | Target::Webhook(_) => {
                Err(Failure::rejected(
                    "invalid_config",
                    "dead letters can be read back only from a topic, a stream or a file other than `-`",
                ))
            }
        }
    }

    /// Reads the current records of one source partition. A file is read from its beginning.
    pub(crate) async fn scan_source(
        &self,
        partition: &Partition,
        seek: Seek,
    ) -> Outcome<Box<dyn Feed>> {
        match &self.plan.input {
            Input::Topics(cluster, _) => {
                kafka::scan_from(cluster, &self.plan.directory, partition, seek).await
            }
            Input::Streams(_) => felix::scan_from(self.felix()?, partition, seek).await,
            Input::File(path, format) => Ok(file::scan(path, *format)),
        }
    }

    /// Whether this partition's records go to a compacted topic or stream.
    pub(crate) async fn is_compacted(&self, target: &Target, from: &Partition) -> Outcome<bool> {
        match target {
            Target::Topic(topic) => {
                let name = topic.name.replace(SOURCE_TOPIC, &from.topic);
                kafka::is_compacted(&topic.cluster, &self.plan.directory, &name).await
            }
            Target::Stream(stream, _) => felix::is_compacted(self.felix()?, stream).await,
            Target::File(..) | Target::Cache(..) | Target::Counter(_) | Target::Webhook(_) => {
                Ok(false)
            }
        }
    }

    fn felix(&self) -> Outcome<&Connection> {
        self.felix
            .as_ref()
            .ok_or_else(|| Failure::rejected("internal", "the plan does not use Felix"))
    }
}

/// For `start: latest`, commits the source's current end offsets as a new group's position. A restart then resumes
/// there instead of skipping to the end again. A partition that is added later is read from its beginning.
pub(crate) async fn place_new_group(plan: &Plan, source: &dyn Source) -> Outcome {
    if plan.start == Start::Earliest {
        return Ok(());
    }
    let partitions = source.partitions().await?;
    let is_new = async || {
        source
            .committed(&partitions)
            .await
            .map(|all| !all.is_empty() && all.iter().all(Option::is_none))
    };
    if !is_new().await? {
        return Ok(());
    }
    let ends = source
        .ends(&partitions)
        .await?
        .into_iter()
        .map(|offset| Position {
            offset,
            lineage: String::new(),
        });
    let positions: Vec<_> = partitions.iter().cloned().zip(ends).collect();
    tracing::warn!(
        group = plan.group,
        "the group has no offsets (it is new, or its source was recreated), so `start: latest` skips the records that exist now"
    );
    match source.commit(&positions).await {
        Err(failure) if is_new().await? => Err(failure),
        // The commit succeeded, or another instance committed the offsets first.
        Ok(()) | Err(_) => Ok(()),
    }
}

pub(crate) fn secrets(plan: &Plan) -> Outcome<Arc<Secrets>> {
    let mut secrets = Secrets::new();
    for (name, path) in &plan.secrets {
        secrets.insert(
            name.clone(),
            hmac::Key::new(hmac::HMAC_SHA256, read_secret(path)?.as_bytes()),
        );
    }
    Ok(Arc::new(secrets))
}

/// The text of a file, without its last line end.
pub(crate) fn read_secret(path: &Path) -> Outcome<String> {
    let text = felix_process::text::read(path, FILE_BYTES_MAX)
        .map_err(|error| file::unreadable(path, &error))?;
    match text.trim_end_matches('\n') {
        "" => Err(Failure::rejected(
            "io",
            format!("{} is empty", path.display()),
        )),
        secret => Ok(secret.to_owned()),
    }
}

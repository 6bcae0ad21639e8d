//! Serves the calls on a transaction. Writes are answered at once, because the client only buffers them until the
//! commit.

use std::sync::Arc;
use std::time::Duration;

use felix_client::{
    Claim, Client, Condition, JobHandle, NewJob, Queue, TransactionFailed, Transactions,
};
use parking_lot::Mutex;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::groups::{group, origin};
use crate::keyed::delayed;
use crate::publish::records;
use crate::queues::{Queues, active_job, new_job, returned};
use crate::results::Reply;
use crate::value::Value;

/// A transaction, including its retries.
#[derive(Debug)]
pub(crate) struct Transaction {
    client: Client,
    queues: Queues,
    /// These take calls to the broker. The commit makes them, so that the application need not await them.
    jobs: Mutex<Vec<JobWrite>>,
    attempt: Mutex<felix_client::Transaction>,
    /// The error of the attempt's first write that failed. It is kept so that the commit fails too, in case the
    /// application did not await the write.
    failure: Mutex<Option<Failure>>,
}

#[derive(Debug)]
enum JobWrite {
    Add(Queue, Box<NewJob>),
    Cancel(JobHandle),
}

/// Where a transaction that runs only once keeps its result, and for how long.
#[derive(Debug)]
struct Once {
    cache: Option<String>,
    key: String,
    keep: Option<Duration>,
}

impl Once {
    fn from_args(args: &mut Args) -> Outcome<Self> {
        let once = Self {
            cache: args.optional("once_cache")?,
            key: args.text("once")?,
            keep: args.optional("once_keep")?,
        };
        if once.keep.is_some_and(|keep| keep.as_millis() == 0) {
            return Err(Failure::wrong_value(
                "once_keep must be more than 0".to_owned(),
            ));
        }
        Ok(once)
    }
}

/// Takes the arguments `id`, `timeout` and `attempts`.
pub(crate) fn options(client: &Client, args: &mut Args) -> Outcome<Transactions> {
    let mut options = client.transactions();
    options = args.apply(options, "id", |it, id: String| it.id(&id))?;
    options = args.apply(options, "timeout", Transactions::timeout)?;
    args.apply(options, "attempts", Transactions::attempts)
}

impl Transaction {
    pub(crate) fn begin(client: Client, queues: Queues, mut args: Args) -> Outcome<Arc<Self>> {
        let attempt = Mutex::new(options(&client, &mut args)?.begin());
        Ok(Arc::new(Self {
            client,
            queues,
            jobs: Mutex::default(),
            attempt,
            failure: Mutex::default(),
        }))
    }

    /// Starts a call. An attempt ends with `commit`, or with `fail` if the application's function has failed. Both
    /// answer true if that outcome stands, and false when the host language must run the function again.
    pub(crate) fn call(
        self: Arc<Self>,
        name: &str,
        mut args: Args,
        reply: &mut Reply,
    ) -> Outcome<()> {
        let transaction = self.attempt.lock().clone();
        let failure = self.failure.lock().clone();
        if let Some(failure) = failure.filter(|_| name != "fail") {
            if name != "commit" {
                return Err(failure);
            }
            reply.spawn(async move {
                let checked = transaction.check_reads().await;
                match self.end(&transaction, checked).await? {
                    true => Err(failure),
                    false => Ok(false.into()),
                }
            });
            return Ok(());
        }
        match name {
            "get" => {
                let cache = args.text("cache")?;
                let key = args.text("key")?;
                reply.spawn(async move { Ok(transaction.get(&cache, &key).await?.into()) });
            }
            "counter" => {
                let cache = args.text("cache")?;
                let key = args.text("key")?;
                reply.spawn(async move { Ok(transaction.counter(&cache, &key).await?.into()) });
            }
            "once" => {
                let Once { cache, key, .. } = Once::from_args(&mut args)?;
                reply.spawn(async move {
                    Ok(Box::pin(transaction.once(cache.as_deref(), &key))
                        .await?
                        .into())
                });
            }
            "commit" => reply.spawn(async move {
                let committed = self.commit(&transaction).await;
                Ok(self.end(&transaction, committed).await?.into())
            }),
            "fail" => reply.spawn(async move {
                let checked = transaction.check_reads().await;
                Ok(self.end(&transaction, checked).await?.into())
            }),
            _ => {
                let written = self.write(&transaction, name, args);
                written.inspect_err(|failure| *self.failure.lock() = Some(failure.clone()))?;
                reply.send(Ok(Value::Null));
            }
        }
        Ok(())
    }

    async fn commit(
        &self,
        transaction: &felix_client::Transaction,
    ) -> Result<(), TransactionFailed> {
        let jobs = std::mem::take(&mut *self.jobs.lock());
        for write in jobs {
            let staged = match write {
                JobWrite::Add(queue, job) => {
                    Box::pin(transaction.add_job(&queue, *job)).await.map(drop)
                }
                JobWrite::Cancel(job) => Box::pin(transaction.cancel_job(&job)).await,
            };
            if let Err(failed) = staged {
                return transaction.check_reads().await.and(Err(failed));
            }
        }
        transaction.commit().await
    }

    /// Returns true if the attempt's outcome stands. Otherwise it begins the next attempt, if there may be one.
    async fn end(
        &self,
        transaction: &felix_client::Transaction,
        outcome: Result<(), TransactionFailed>,
    ) -> Outcome<bool> {
        let Err(failed) = outcome else {
            return Ok(true);
        };
        let next = transaction.retry(failed).await?;
        *self.attempt.lock() = next;
        *self.failure.lock() = None;
        self.jobs.lock().clear();
        Ok(false)
    }

    fn write(
        &self,
        transaction: &felix_client::Transaction,
        name: &str,
        mut args: Args,
    ) -> Outcome<()> {
        if name == "publish" {
            let stream = args.text("stream")?;
            let shard = args.optional("shard")?;
            for record in records(&mut args)? {
                match shard {
                    Some(shard) => transaction.publish_to(&stream, shard, record)?,
                    None => transaction.publish(&stream, record)?,
                }
            }
            return Ok(());
        }
        if name == "schedule" {
            transaction.schedule(&args.text("stream")?, delayed(args)?)?;
            return Ok(());
        }
        if matches!(name, "add_job" | "cancel_job" | "finish_job") {
            return self.write_job(transaction, name, args);
        }
        if name == "remember" {
            let Once { cache, key, keep } = Once::from_args(&mut args)?;
            return Ok(transaction.remember(
                cache.as_deref(),
                &key,
                args.bytes("result")?,
                keep,
            )?);
        }
        if name == "ack" {
            let group = match self.queues.find(&self.client, &mut args)? {
                Some(queue) => queue.group().clone(),
                None => group(&self.client, &mut args)?,
            };
            let shard = args.required("shard")?;
            let (offset, attempts) = args.required("claim")?;
            let origin = origin(&mut args)?;
            let claim = Claim { offset, attempts };
            return Ok(transaction.ack_claim(&group, origin, shard, claim)?);
        }
        let cache = args.text("cache")?;
        let key = args.text("key")?;
        Ok(match name {
            "put" => match (args.bytes("value")?, args.optional("ttl")?) {
                (value, Some(ttl)) => transaction.put_with_ttl(&cache, &key, value, ttl),
                (value, None) => transaction.put(&cache, &key, value),
            },
            "delete" => transaction.delete(&cache, &key),
            "check" => {
                let version = args.optional("version")?;
                transaction.check(
                    &cache,
                    &key,
                    version.map_or(Condition::Absent, Condition::Version),
                )
            }
            "add" => {
                match (args.required("delta")?, args.optional("ttl")?) {
                    (delta, Some(ttl)) => transaction.add_with_ttl(&cache, &key, delta, ttl)?,
                    (delta, None) => transaction.add(&cache, &key, delta)?,
                }
                transaction.bound_counter(
                    &cache,
                    &key,
                    args.optional("min")?,
                    args.optional("max")?,
                )
            }
            _ => return Err(Failure::unknown_call(name)),
        }?)
    }

    fn write_job(
        &self,
        transaction: &felix_client::Transaction,
        name: &str,
        mut args: Args,
    ) -> Outcome<()> {
        let queue = self.queues.get(&self.client, &mut args)?;
        let write = match name {
            "add_job" => JobWrite::Add(queue, Box::new(new_job(args)?)),
            "cancel_job" => JobWrite::Cancel(queue.job(&args.text("id")?)),
            _ => {
                let ended = || TransactionFailed::ClaimLost("the worker has ended".to_owned());
                let job = active_job(&queue, &mut args)?.ok_or_else(ended)?;
                return Ok(transaction.finish_job(&queue, &job, returned(&mut args)?)?);
            }
        };
        self.jobs.lock().push(write);
        Ok(())
    }
}

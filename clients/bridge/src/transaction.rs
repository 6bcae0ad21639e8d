//! Serves the calls on a transaction. Writes are answered at once, because the client only buffers them until the
//! commit.

use std::sync::Arc;

use felix_client::{Claim, Client, Condition, NewJob, Queue, TransactionFailed, Transactions};
use parking_lot::Mutex;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::groups::{group, origin};
use crate::keyed::delayed;
use crate::publish::records;
use crate::queues::{Queues, new_job};
use crate::results::Reply;
use crate::value::Value;

/// A transaction, including its retries.
#[derive(Debug)]
pub(crate) struct Transaction {
    client: Client,
    queues: Queues,
    /// Adding a job takes calls to the broker. The commit makes them, so that the application need not await the add.
    jobs: Mutex<Vec<(Queue, NewJob)>>,
    /// The current attempt, or the error of the first write that failed. The error is kept so that the commit fails
    /// too, in case the application did not await the write.
    attempt: Mutex<Outcome<felix_client::Transaction>>,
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
        let attempt = Mutex::new(Ok(options(&client, &mut args)?.begin()));
        Ok(Arc::new(Self {
            client,
            queues,
            jobs: Mutex::default(),
            attempt,
        }))
    }

    /// Starts a call. `commit` answers true once committed, and false when the host language must run the transaction
    /// again.
    pub(crate) fn call(
        self: Arc<Self>,
        name: &str,
        mut args: Args,
        reply: &mut Reply,
    ) -> Outcome<()> {
        let transaction = self.attempt.lock().clone()?;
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
            "commit" => reply.spawn(async move {
                let Err(failed) = self.commit(&transaction).await else {
                    return Ok(true.into());
                };
                let next = transaction.retry(failed).await?;
                *self.attempt.lock() = Ok(next);
                Ok(false.into())
            }),
            _ => {
                let written = self.write(&transaction, name, args);
                written.inspect_err(|failure| *self.attempt.lock() = Err(failure.clone()))?;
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
        for (queue, job) in jobs {
            Box::pin(transaction.add_job(&queue, job)).await?;
        }
        transaction.commit().await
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
        if name == "add_job" {
            let job = (self.queues.get(&self.client, &mut args)?, new_job(args)?);
            self.jobs.lock().push(job);
            return Ok(());
        }
        if name == "ack" {
            let group = group(&self.client, &mut args)?;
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
}

//! Holds the objects that Python or Node.js has opened, and routes each call to its object.

use std::collections::HashMap;
use std::mem::{ManuallyDrop, take};
use std::sync::Arc;

use felix_client::{Client, IdempotentProducer};
use parking_lot::{Mutex, MutexGuard};
use tokio::runtime::Runtime;
use tokio_util::sync::CancellationToken;

use crate::args::{Args, FromValue};
use crate::connection::{self, Connection};
use crate::failure::{Failure, Outcome};
use crate::lock::Lock;
use crate::publish::{Command, Target, records};
use crate::queues::Queues;
use crate::read::{self, Reader};
use crate::results::Reply;
use crate::tokens::Tokens;
use crate::transaction::Transaction;
use crate::value::{Value, row};
use crate::worker::Worker;
use crate::{catalogue, groups, keyed, queues};

/// A runtime thread for the clients, and the objects that the host language has opened. Dropping the bridge stops the
/// thread and drops the objects.
#[derive(Debug)]
pub struct Bridge {
    /// A forked child leaks this state instead of dropping it. The runtime thread does not exist in the child, and may
    /// have held a lock at the time of the fork.
    state: Option<ManuallyDrop<(Runtime, Handles)>>,
    process: u32,
}

#[derive(Clone, Debug)]
enum Object {
    Opening,
    Connection(Connection),
    Lock(Arc<Lock>),
    Producer(Connection, IdempotentProducer),
    /// A subscription or watch, with a cancellation token that fires when its client closes.
    Reader(Arc<tokio::sync::Mutex<Reader>>, CancellationToken),
    Tokens(Arc<Tokens>),
    Transaction(Arc<Transaction>),
    Worker(Arc<Worker>),
}

/// The open objects by handle. Each has a cancellation token that fires when its handle is released.
#[derive(Clone, Debug, Default)]
struct Handles(Arc<Mutex<HashMap<u64, (Object, CancellationToken)>>>);

impl Bridge {
    /// Starts the runtime thread. One thread is enough, because the interpreter is the bottleneck.
    ///
    /// # Errors
    /// When the system refuses a thread or a file descriptor.
    pub fn start() -> std::io::Result<Self> {
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .thread_name("felix")
            .enable_all()
            .build()?;
        Ok(Self {
            state: Some(ManuallyDrop::new((runtime, Handles::default()))),
            process: std::process::id(),
        })
    }

    /// Whether this process is a fork of the one that started the bridge. Then every call fails.
    pub fn is_forked(&self) -> bool {
        self.process != std::process::id()
    }

    /// Starts a call on an object.
    ///
    /// A call named `open.…` creates an object under a new handle. `release` drops the object, and also cancels an
    /// unfinished `open.…`. A client's publishes keep the order of their calls, and so do its calls on a key.
    pub fn call(&self, handle: u64, name: &str, args: Value, mut reply: Reply) {
        let Some((runtime, handles)) = self.state.as_deref().filter(|_| !self.is_forked()) else {
            return reply.send(Err(Failure::forked()));
        };
        let _entered = runtime.enter();
        let started = Args::from_value(args, "the arguments").and_then(|args| {
            if name == "release" {
                handles.release(handle);
                reply.send(Ok(Value::Null));
                return Ok(());
            }
            match name.strip_prefix("open.") {
                Some(kind) => handles.open(handle, kind, args, &mut reply),
                None => handles.call(handle, name, args, &mut reply),
            }
        });
        if let Err(failure) = started {
            reply.send(Err(failure));
        }
    }
}

impl Drop for Bridge {
    fn drop(&mut self) {
        if let Some(state) = self.state.take().filter(|_| !self.is_forked()) {
            let (runtime, handles) = ManuallyDrop::into_inner(state);
            let entered = runtime.enter();
            drop(handles);
            drop(entered);
            runtime.shutdown_background();
        }
    }
}

impl Handles {
    fn open(&self, handle: u64, kind: &str, mut args: Args, reply: &mut Reply) -> Outcome<()> {
        if kind == "connection" {
            let source = args.optional("tokens")?.map(|handle| {
                let (tokens, source) = Tokens::new();
                self.insert(handle, Object::Tokens(Arc::new(tokens)));
                source
            });
            self.fill(handle, reply, async move {
                let connection = Connection::open(args, source).await?;
                Ok((Object::Connection(connection), Value::Null))
            });
            return Ok(());
        }
        let (Object::Connection(connection), _) = self.get(args.required("connection")?)? else {
            return Err(Failure::unknown_call(kind));
        };
        let client = connection.client(&mut args)?;
        if matches!(kind, "result" | "subscription" | "watch") {
            crate::time_limit::apply(kind, &mut args, reply)?;
        }
        let closed = connection.closed.clone();
        let reader = move |(reader, start): (Reader, Value)| {
            (Object::Reader(Arc::new(reader.into()), closed), start)
        };
        match kind {
            "subscription" => self.fill(handle, reply, async move {
                Reader::subscribe(client, args).await.map(reader)
            }),
            "pattern" => self.fill(handle, reply, async move {
                Reader::pattern(client, args).await.map(reader)
            }),
            "lock" => self.fill(handle, reply, async move {
                let (lock, token) = Lock::take(client, args).await?;
                Ok((Object::Lock(lock), token))
            }),
            "watch" => self.fill(handle, reply, async move {
                Reader::watch(client, args).await.map(reader)
            }),
            "producer" => self.fill(handle, reply, async move {
                let producer = client.idempotent_producer(&args.text("stream")?).await?;
                Ok((Object::Producer(connection, producer), Value::Null))
            }),
            // The wait has a handle, so that the host can end it with `release`.
            "result" => {
                let queue = connection.queues.get(&client, &mut args)?;
                let waiting = queues::result(queue.job(&args.text("id")?), args.optional("wait")?);
                self.fill(handle, reply, async move {
                    let ended = connection.closed.run_until_cancelled(waiting).await;
                    Ok((Object::Opening, ended.ok_or_else(Failure::closed)??))
                });
            }
            "transaction" => {
                self.insert(
                    handle,
                    Object::Transaction(Transaction::begin(client, connection.queues, args)?),
                );
                reply.send(Ok(Value::Null));
            }
            "worker" => {
                let worker = Worker::start(&client, &connection.queues, args)?;
                self.insert(handle, Object::Worker(worker));
                reply.send(Ok(Value::Null));
            }
            _ => return Err(Failure::unknown_call(kind)),
        }
        Ok(())
    }

    /// Reserves `handle`, runs `opening` in the background, and stores the resulting object under the handle.
    fn fill(
        &self,
        handle: u64,
        reply: &mut Reply,
        opening: impl Future<Output = Outcome<(Object, Value)>> + Send + 'static,
    ) {
        let handles = self.clone();
        let opening = Box::pin(opening);
        let released = self.insert(handle, Object::Opening);
        reply.spawn(async move {
            let opened = released.run_until_cancelled(opening).await;
            let (object, value) = opened.ok_or_else(Failure::closed)??;
            if let Some((slot, _)) = handles.lock().get_mut(&handle) {
                *slot = object;
            }
            Ok(value)
        });
    }

    fn call(&self, handle: u64, name: &str, mut args: Args, reply: &mut Reply) -> Outcome<()> {
        let (object, released) = self.get(handle)?;
        if matches!(object, Object::Connection(_) | Object::Producer(..)) {
            crate::time_limit::apply(name, &mut args, reply)?;
        }
        match (object, name) {
            (Object::Connection(connection), "publish") => {
                let target = Target::stream(&connection.client(&mut args)?, &mut args)?;
                let publish = Command::Publish(target, records(&mut args)?);
                connection.outbox.push(publish, take(reply));
            }
            (Object::Producer(connection, producer), "publish") => {
                connection.client(&mut args)?;
                let publish = Command::Publish(Target::Producer(producer), records(&mut args)?);
                connection.outbox.push(publish, take(reply));
            }
            (Object::Connection(it), "flush") => it.outbox.push(Command::Flush, take(reply)),
            (Object::Connection(it), "close") => it.close(take(reply)),
            (Object::Connection(it), _) => {
                let client = it.client(&mut args)?;
                let request = request(client, it.queues, name.to_owned(), args);
                let request = take(reply).answer_with(request);
                match name {
                    "publish_if" => it
                        .outbox
                        .push(Command::PublishIf(Box::pin(request)), Reply::default()),
                    _ => it.starter.start(request),
                }
            }
            (Object::Reader(reader, closed), "read") => reply.spawn(async move {
                Ok(tokio::select! {
                    biased;
                    () = closed.cancelled() => row![read::end()],
                    () = released.cancelled() => row![read::end()],
                    signals = async { reader.lock().await.read().await } => signals,
                })
            }),
            (Object::Lock(lock), _) => lock.call(name, reply)?,
            (Object::Tokens(tokens), "next") => reply.spawn(async move {
                let wanted = released.run_until_cancelled(tokens.next(args)).await;
                wanted.unwrap_or(Ok(Value::Bool(false)))
            }),
            (Object::Transaction(transaction), _) => transaction.call(name, args, reply)?,
            (Object::Worker(worker), "next") => reply.spawn(async move { worker.next().await }),
            (Object::Worker(worker), "start") => reply.send(worker.start_time(args)),
            (Object::Worker(worker), "done") => reply.send(worker.done(args)),
            (Object::Worker(worker), "free") => reply.send(worker.free(args)),
            (Object::Worker(worker), "stop") => {
                worker.stop();
                reply.send(Ok(Value::Null));
            }
            _ => return Err(Failure::unknown_call(name)),
        }
        Ok(())
    }

    fn insert(&self, handle: u64, object: Object) -> CancellationToken {
        let released = CancellationToken::new();
        self.lock().insert(handle, (object, released.clone()));
        released
    }

    fn get(&self, handle: u64) -> Outcome<(Object, CancellationToken)> {
        self.lock()
            .get(&handle)
            .cloned()
            .ok_or_else(Failure::closed)
    }

    fn release(&self, handle: u64) {
        let removed = self.lock().remove(&handle);
        if let Some((_, released)) = removed {
            released.cancel();
        }
    }

    fn lock(&self) -> MutexGuard<'_, HashMap<u64, (Object, CancellationToken)>> {
        self.0.lock()
    }
}

/// Runs a request that is named `AREA.OPERATION`.
async fn request(client: Client, known: Queues, name: String, mut args: Args) -> Outcome {
    match name.split_once('.') {
        Some(("cache", name)) => Box::pin(keyed::cache(client, name, args)).await,
        Some(("catalogue", name)) => Box::pin(catalogue::call(client, name, args)).await,
        Some(("counter", name)) => Box::pin(keyed::counter(client, name, args)).await,
        Some(("entity", name)) => Box::pin(keyed::entity(client, name, args)).await,
        Some(("schedule", name)) => Box::pin(keyed::schedule(client, name, args)).await,
        Some(("queue", name)) => queues::call(known.get(&client, &mut args)?, name, args).await,
        Some(("group", name)) => {
            let group = match known.find(&client, &mut args)? {
                Some(queue) => Box::pin(queue.open())
                    .await
                    .map(|_| queue.group().clone())?,
                None => groups::group(&client, &mut args)?,
            };
            groups::call(group, name, args).await
        }
        _ => Box::pin(connection::call(client, &name, args)).await,
    }
}

//! Runs the commands of the scenarios in `tests/clients` with the Rust client: one JSON object in, one out. Its argument
//! holds the options for connecting.

use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};

use felix_client::{
    CacheFailed, Client, Condition, ConnectFailed, Error, GroupRecord, IdempotentProducer,
    MergedSubscription, Record, Recurrence, Watched,
};
use serde_json::{Value, json};

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Box<dyn std::error::Error>> {
    let options = std::env::args().nth(1).unwrap_or_else(|| "{}".to_owned());
    let client = match Box::pin(connect(serde_json::from_str(&options)?)).await {
        Ok(client) => client,
        Err(error) => {
            println!(
                "{}",
                json!({ "error": error.code(), "message": error.to_string() })
            );
            return Ok(());
        }
    };
    let mut driver = Driver {
        client,
        producer: None,
        subscription: None,
        watch: None,
    };
    let read_line = || std::io::stdin().lines().next();
    while let Some(line) = tokio::task::spawn_blocking(read_line).await? {
        let command = Command(serde_json::from_str(&line?)?);
        match Box::pin(driver.run(&command)).await {
            Ok(result) => println!("{}", json!({ "ok": result })),
            Err(error) => println!("{}", json!({ "error": error.code() })),
        }
    }
    driver.client.close().await;
    Ok(())
}

async fn connect(mut options: BTreeMap<String, String>) -> Result<Client, ConnectFailed> {
    let mut builder = Client::builder().brokers(options.remove("brokers"));
    if let Some(namespace) = options.remove("namespace") {
        builder = builder.namespace(namespace);
    }
    if let Some(token) = options.remove("token") {
        builder = builder.token(token);
    }
    if let Some(file) = options.remove("credentials") {
        builder = builder.with_credentials(file)?;
    }
    match options.remove("context") {
        Some(name) => builder.with_context(&name)?.connect().await,
        None => builder.with_env()?.connect().await,
    }
}

struct Command(BTreeMap<String, String>);

impl Command {
    fn text(&self, name: &str) -> String {
        self.0.get(name).cloned().unwrap_or_default()
    }

    fn number<T: std::str::FromStr + Default>(&self, name: &str) -> T {
        self.text(name).parse().unwrap_or_default()
    }

    fn records(&self) -> Vec<Record> {
        let record = |value: &str| Record::new(value.to_owned()).key(self.text("key"));
        self.text("values").split(' ').map(record).collect()
    }
}

struct Driver {
    client: Client,
    producer: Option<IdempotentProducer>,
    subscription: Option<MergedSubscription>,
    watch: Option<Watched>,
}

impl Driver {
    async fn run(&mut self, command: &Command) -> Result<Value, Error> {
        let (client, name) = (&self.client, command.text("name"));
        let (key, value) = (command.text("key"), command.text("value"));
        Ok(match command.text("op").as_str() {
            "producer" => {
                self.producer = Some(client.idempotent_producer(&name).await?);
                Value::Null
            }
            "publish" => self.publish(command).await?,
            "subscribe" => {
                let all = client.subscribe_all(&name).from_earliest().records();
                let stored = command.text("position");
                let entries = stored.split(',').filter_map(|entry| {
                    let (shard, position) = entry.split_once('=')?;
                    Some((shard.parse().ok()?, position.parse().ok()?))
                });
                self.subscription = Some(all.resume_at(entries.collect()).await?);
                Value::Null
            }
            "read" => self.read(command.number("count")).await?,
            "put" => json!(digits(client.cache(&name)?.put(&key, value).await?)),
            "get" => json!(
                client
                    .cache(&name)?
                    .get(&key)
                    .await?
                    .map(|it| text(&it.value))
            ),
            "put_if" => {
                let condition = Condition::Version(command.number("version"));
                match client
                    .cache(&name)?
                    .put_if(&key, value, condition, None)
                    .await
                {
                    Err(CacheFailed::VersionMismatch { current_version }) => {
                        json!([false, digits(current_version)])
                    }
                    outcome => json!([true, digits(outcome?)]),
                }
            }
            "add" => {
                let sum = client
                    .counter(&name)?
                    .add(&key, command.number("delta"))
                    .await?;
                json!(sum.to_string())
            }
            "watch" => {
                self.watch = Some(client.cache(&name)?.watch_prefix(&key).retained().await?);
                Value::Null
            }
            "change" => match &mut self.watch {
                Some(watch) => json!(
                    watch
                        .next()
                        .await?
                        .map(|it| (it.key, it.value.as_deref().map(text)))
                ),
                None => Value::Null,
            },
            "commit" => {
                let commit = client.commit(&name, key, value.clone()).put("last", value);
                json!(commit.await?.offset.to_string())
            }
            "state" => {
                let entry = client.state(&name, key)?.get("last").await?;
                json!(entry.map(|it| (text(&it.value), digits(it.version))))
            }
            "schedule" => {
                let due = SystemTime::now() + Duration::from_millis(200);
                json!(
                    client
                        .schedule(&name)?
                        .add_named(&key, due, value)
                        .await?
                        .id
                )
            }
            "recur" => {
                let mut recurrence = Recurrence::new(command.text("cron"));
                recurrence.time_zone = command.text("zone");
                json!(
                    client
                        .schedule(&name)?
                        .add_recurring(&key, &recurrence, value)
                        .await?
                        .due_ms
                )
            }
            "cancel" => json!(client.schedule(&name)?.cancel(&key).await?),
            _ => {
                let worker = client.group(&name, "workers")?.worker(&key);
                let worker = worker.visibility(Duration::from_millis(command.number("visibility")));
                worker
                    .concurrency(command.number("concurrency"))
                    .run(handle)
                    .await?;
                json!("stopped")
            }
        })
    }

    async fn publish(&self, command: &Command) -> Result<Value, Error> {
        let publisher = self.client.publisher(&command.text("name"))?;
        let (mut receipts, mut offsets) = (Vec::new(), Vec::new());
        for record in command.records() {
            receipts.push(match &self.producer {
                Some(producer) => producer.send(record).await?,
                None => publisher.send(record.header("trace", "t1")).await?,
            });
        }
        for receipt in receipts {
            offsets.push(digits(receipt.await?.offset));
        }
        Ok(json!(offsets))
    }

    async fn read(&mut self, count: usize) -> Result<Value, Error> {
        let Some(subscription) = &mut self.subscription else {
            return Ok(Value::Null);
        };
        let mut events = Vec::new();
        while events.len() < count
            && let Some(event) = subscription.next().await.map_err(|failed| failed.why)?
        {
            let trace = event.headers.last(b"trace").flatten();
            let [key, trace] = [event.key, trace].map(|it| it.as_deref().map(text));
            events.push(json!([text(&event.payload), key, trace]));
        }
        let positions = subscription.log_positions().into_iter();
        let positions: Vec<_> = positions
            .map(|(shard, at)| format!("{shard}={at}"))
            .collect();
        Ok(json!({ "events": events, "position": positions.join(",") }))
    }
}

/// A job's payload is `NAME:MILLISECONDS`, or `fail`.
async fn handle(job: GroupRecord) -> Result<(), &'static str> {
    let payload = text(&job.value.unwrap_or_default());
    let (name, millis) = payload.split_once(':').ok_or("card declined")?;
    println!("{}", json!({ "started": name, "attempts": job.attempts }));
    tokio::time::sleep(Duration::from_millis(millis.parse().unwrap_or_default())).await;
    println!("{}", json!({ "finished": name }));
    Ok(())
}

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Numbers travel as text, because JavaScript rounds large ones in JSON.
fn digits(number: Option<u64>) -> Option<String> {
    number.map(|number| number.to_string())
}

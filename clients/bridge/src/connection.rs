//! Connects a client, and serves the calls about its connection and streams.

use std::io::{Write as _, stderr};

use felix_client::{Builder, Client, ConnectFailed, TokenSource};
use tokio_util::sync::CancellationToken;

use crate::args::Args;
use crate::failure::{Failure, Outcome};
use crate::publish::{Command, Outbox, records};
use crate::queues::Queues;
use crate::read::require_one_shard;
use crate::results::Reply;
use crate::starter::Starter;
use crate::value::Value;

/// A connected client.
#[derive(Clone, Debug)]
pub(crate) struct Connection {
    client: Client,
    pub(crate) outbox: Outbox,
    pub(crate) starter: Starter,
    pub(crate) queues: Queues,
    /// Cancelled by `close`, which ends the client's subscriptions and watches.
    pub(crate) closed: CancellationToken,
}

impl Connection {
    pub(crate) async fn open(mut args: Args, tokens: Option<TokenSource>) -> Outcome<Self> {
        let mut builder = Client::builder().brokers(args.or_default::<Vec<String>>("brokers")?);
        builder = args.apply(builder, "tenant", |it, name: String| it.tenant(name))?;
        builder = args.apply(builder, "namespace", |it, name: String| it.namespace(name))?;
        builder = args.apply(builder, "token", |it, token: String| it.token(token))?;
        builder = args.apply(builder, "ca_file", |it, path: String| it.ca_file(path))?;
        builder = args.apply(builder, "server_name", |builder, name: String| {
            builder.server_name(name)
        })?;
        builder = args.apply(builder, "connect_timeout", Builder::connect_timeout)?;
        builder = args.apply(builder, "request_timeout", Builder::request_timeout)?;
        if let Some(chain) = args.optional::<String>("client_cert_file")? {
            builder = builder.client_identity_files(chain, args.text("client_key_file")?);
        }
        builder = match tokens {
            Some(tokens) => builder.token_source(tokens),
            // Print the failure, because the application otherwise learns of it only when its calls fail.
            None => builder.on_token_failure(|error| {
                let _ = writeln!(stderr(), "felix: the token was not renewed: {error}");
            }),
        };
        if let Some(path) = args.optional::<String>("credentials")? {
            builder = builder
                .with_credentials(path)
                .map_err(ConnectFailed::from)?;
        }
        let builder = match args.optional::<String>("context")? {
            Some(context) => builder.with_context(&context),
            None if args.or_default("ignore_environment")? => Ok(builder),
            None => builder.with_env(),
        };
        Ok(Self {
            client: Box::pin(builder.map_err(ConnectFailed::from)?.connect()).await?,
            outbox: Outbox::start(),
            starter: Starter::new(),
            queues: Queues::default(),
            closed: CancellationToken::new(),
        })
    }

    /// Returns the client, switched to the `namespace` argument if the call has one.
    pub(crate) fn client(&self, args: &mut Args) -> Outcome<Client> {
        if self.closed.is_cancelled() {
            return Err(Failure::closed());
        }
        let Some(namespace) = args.optional::<String>("namespace")? else {
            return Ok(self.client.clone());
        };
        let client = self.client.in_namespace(&namespace);
        client.map_err(|bad| Failure::new("other", "invalid_request", bad.to_string()))
    }

    pub(crate) fn close(&self, reply: Reply) {
        self.closed.cancel();
        self.outbox.push(Command::Close(self.client.clone()), reply);
    }
}

pub(crate) async fn call(client: Client, name: &str, mut args: Args) -> Outcome {
    if name == "brokers" {
        let others = client.topology().await?.into_iter().map(|it| it.addr);
        let mut brokers: Vec<_> = client.broker().into_iter().chain(others).collect();
        brokers.sort();
        brokers.dedup();
        return Ok(Value::list(brokers));
    }
    let stream = args.text("stream")?;
    Ok(match name {
        "shards" => client.stream_shards(&stream).await?.shards.into(),
        "offset_for_time" => {
            let shard: Option<u32> = args.optional("shard")?;
            let time = args.required("time")?;
            if shard.is_none() {
                require_one_shard(client.stream_shards(&stream).await?.shards)?;
            }
            let shard = shard.unwrap_or(0);
            client.offset_for_time(&stream, shard, time).await?.into()
        }
        "publish_if" => {
            let expected = args.required("offset")?;
            let records = records(&mut args)?;
            let published = match args.optional("shard")? {
                Some(shard) => {
                    Box::pin(client.publish_if_on_shard(&stream, shard, expected, records)).await
                }
                None => Box::pin(client.publish_if(&stream, expected, records)).await,
            };
            published?.offset.into()
        }
        _ => return Err(Failure::unknown_call(name)),
    })
}

//! Lists, drains and removes the brokers of a cluster.

mod stop;

use felix_controlplane_client::routes;
use serde_json::{Value, json};

use super::App;
use super::stream::show_bytes;
use crate::cli::BrokerCommand;
use crate::confirm;
use crate::exit::Failure;
use crate::output::{Field, Report};

const INFO_FIELDS: &[Field] = &[
    Field::plain("name"),
    Field::plain("id").wide(),
    Field::plain("state"),
    Field::plain("address"),
    Field::plain("zone"),
    Field::plain("leaders"),
    Field::plain("replicas"),
    Field::plain("mib"),
    Field::shown("disk_free_bytes", show_bytes),
    Field::shown("disk_total_bytes", show_bytes).wide(),
    Field::plain("peer_address"),
    Field::plain("kafka_address"),
    Field::plain("disk_id"),
    Field::plain("fingerprint"),
];
const LIST_FIELDS: &[Field] = INFO_FIELDS.split_at(10).0;

pub(super) async fn run(app: &App, command: BrokerCommand) -> Result<(), Failure> {
    let api = app.controlplane(&app.settings()?).await?;
    // JSON keeps the control plane's state names, because scripts compare them.
    let row = if app.output.is_json() { row } else { table_row };
    match command {
        BrokerCommand::Ls => {
            let brokers = api.all(routes::brokers()).await?;
            app.output.report(&Report::list(
                "felixctl.broker.ls/1",
                LIST_FIELDS,
                brokers.iter().map(row),
            ))?;
            super::doctor::warn_if_stale(app, &api).await;
            if brokers.is_empty() {
                app.output.say(
                    "A standalone broker is not listed. `felixctl dev --nodes 3` starts a cluster.",
                )?;
            } else if brokers.iter().any(waits_for_data) {
                app.output.say(
                    "No shard is assigned until the broker that holds the existing streams joins: \
                     restart it with `peer_listen` set. If no broker holds any records, run `felixctl broker adopt NAME`.",
                )?;
            }
        }
        BrokerCommand::Info { name } => {
            let broker = api.call(routes::broker(&name)).await?;
            app.output.report(&Report::one(
                "felixctl.broker.info/1",
                INFO_FIELDS,
                &row(&broker),
            ))?;
        }
        BrokerCommand::CanStop(ask) => stop::can_stop(app, &api, &ask).await?,
        BrokerCommand::Drain { name, wait } => stop::drain(app, &api, &name, wait).await?,
        BrokerCommand::Restore { name } => {
            let patch = json!({ "lifecycle": "live" });
            api.call(routes::update_broker(&name, &patch)).await?;
            app.output.say(&format!("Broker {name} can be assigned shards again. Run `felixctl shard rebalance` to move shards to it now."))?;
        }
        BrokerCommand::Remove { name, yes } => {
            confirm::destroy(
                &format!("broker {name} and its replicas"),
                &name,
                yes.into(),
            )?;
            api.call(routes::remove_broker(&name)).await?;
            app.output.say(&format!(
                "Broker {name} is removed. Once `felixctl shard ls` no longer lists it, stop it and delete its data. \
                 If its host is a member of the control plane, then also run `felixctl controlplane members rm` and invite a new host."
            ))?;
        }
        BrokerCommand::Adopt { name, yes } => {
            confirm::destroy(
                &format!("every record that is not on broker {name}"),
                &name,
                yes.into(),
            )?;
            api.call(routes::adopt_broker(&name)).await?;
            app.output.say(&format!(
                "Broker {name} now holds the existing streams and caches."
            ))?;
        }
    }
    Ok(())
}

fn waits_for_data(broker: &Value) -> bool {
    let reasons = broker
        .pointer("/placement/reasons")
        .and_then(Value::as_array);
    reasons.is_some_and(|reasons| reasons.iter().any(|reason| reason == "waiting_for_data"))
}

fn row(broker: &Value) -> Value {
    json!({
        "name": broker.pointer("/node/node_id"),
        "id": broker.pointer("/node/broker_id"),
        "state": broker.pointer("/node/status/lifecycle"),
        "address": broker.pointer("/node/spec/client_addr"),
        "zone": broker.pointer("/node/spec/zone"),
        "leaders": broker.pointer("/placement/load/leaders"),
        "replicas": broker.pointer("/placement/load/replicas"),
        "mib": broker.pointer("/placement/load/mib"),
        "disk_free_bytes": broker.pointer("/node/status/disk/free_bytes"),
        "disk_total_bytes": broker.pointer("/node/status/disk/total_bytes"),
        "peer_address": broker.pointer("/node/spec/advertise_addr"),
        "kafka_address": broker.pointer("/node/spec/kafka_addr"),
        "disk_id": broker.pointer("/node/spec/disk_id"),
        "fingerprint": broker.pointer("/node/spec/fingerprint"),
    })
}

/// Like [`row`], but shows `drained` once a draining broker has no moves left. The control plane keeps reporting
/// `draining` until the broker is restored.
fn table_row(broker: &Value) -> Value {
    let mut row = row(broker);
    let moves_left = broker
        .pointer("/placement/moves_left")
        .and_then(Value::as_u64);
    if let Some(state) = row.get_mut("state")
        && state.as_str() == Some("draining")
        && moves_left == Some(0)
    {
        *state = "drained".into();
    }
    row
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_table_says_drained_once_a_drain_has_no_moves_left() {
        for (lifecycle, moves_left, shown) in [
            ("draining", 2, "draining"),
            ("draining", 0, "drained"),
            ("live", 0, "live"),
            ("down", 0, "down"),
        ] {
            let broker = json!({
                "node": {"status": {"lifecycle": lifecycle}},
                "placement": {"moves_left": moves_left},
            });
            assert_eq!(table_row(&broker)["state"], shown);
            assert_eq!(row(&broker)["state"], lifecycle);
        }
    }
}

//! The worker of docs/guides/transactions.md.

use felix_client::{GroupRecord, Transaction};
use serde_json::from_slice;
use std::error::Error;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let deposit = async |txn: Transaction, job: GroupRecord| -> Result<(), Box<dyn Error>> {
        let (account, amount): (String, i64) = from_slice(&job.value.unwrap_or_default())?;
        let stored = txn.get("balances", &account).await?;
        let balance = stored.map_or(Ok(0), |it| from_slice::<i64>(&it))? + amount;
        txn.put("balances", &account, balance.to_string())?;
        Ok(txn.publish("statements", format!("{account} {balance}"))?)
    };
    let client = felix_client::connect().await?;
    let worker = client.group("deposits", "ledger")?.worker("worker-1");
    Ok(worker.run_in_transactions(deposit).await?)
}

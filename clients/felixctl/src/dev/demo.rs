//! `--demo`: publishes a few records per second and prints them as they arrive.

use std::time::Duration;

use felix_client::Record;
use felix_controlplane_client::Held;
use tokio::task::JoinHandle;

use super::Ready;
use super::seed::STREAM;
use crate::commands::{App, seen};
use crate::exit::Failure;
use crate::output::write_for_people;

/// Three records per second, which is slow enough to read.
const PAUSE: Duration = Duration::from_millis(333);

/// Starts publishing and printing. Aborting the task ends both.
///
/// # Errors
/// When it cannot connect or subscribe.
pub(super) async fn start(
    app: &App,
    ready: &Ready,
    token: Held,
) -> Result<JoinHandle<()>, Failure> {
    let client = super::connect(ready, token).await?;
    let output = app.output;
    let mut subscription = client.subscribe(STREAM).records().await?;
    let publisher = client.publisher(STREAM)?;
    Ok(tokio::spawn(async move {
        let publishing = async {
            let mut number = 0_u64;
            loop {
                let record = Record::new(format!("{{\"order\": {number}}}"))
                    .key(format!("cust-{}", number % 7))
                    .header("source", "demo");
                if let Err(error) = publisher.publish(record).await {
                    tracing::warn!(%error, "the demo could not publish");
                }
                number += 1;
                tokio::time::sleep(PAUSE).await;
            }
        };
        let printing = async {
            while let Ok(Some(event)) = subscription.next().await {
                let mut line = b"received ".to_vec();
                write_for_people(&seen(STREAM, event, 0), &mut line);
                if output.text(&String::from_utf8_lossy(&line)).is_err() {
                    return;
                }
            }
        };
        tokio::select! {
            () = publishing => {}
            () = printing => {}
        }
    }))
}

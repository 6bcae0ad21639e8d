//! Keeps the addresses of a long-lived client up to date while the cluster's hosts are replaced.

use std::sync::Weak;
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::Brokers;

/// How often the client asks for the live brokers. This is shorter than the time it takes to replace a host, so the
/// client learns of each replacement.
const INTERVAL: Duration = Duration::from_secs(5);
/// How often the control plane is asked for its members when no new broker has appeared.
const MEMBERS_INTERVAL: Duration = Duration::from_secs(300);

/// A refresh of the control plane's addresses.
#[derive(Clone, Copy)]
struct Refresh {
    at: Instant,
    /// How many brokers had been seen by then.
    brokers: usize,
}

impl Brokers {
    /// Refreshes the list of live brokers until the client is closed. These requests also keep the token renewed. When
    /// a new broker appears, this task also refreshes the control plane's addresses, because the new host may run a
    /// control plane instance.
    pub(crate) async fn discover(brokers: Weak<Self>) {
        let mut last_asked = None;
        while let Some(this) = brokers.upgrade().filter(|this| !this.lock().closed) {
            this.learn_members(&mut last_asked).await;
            drop(this);
            sleep(INTERVAL).await;
            if let Some(this) = brokers.upgrade()
                && let Ok(link) = this.entry(0).await
            {
                this.learn(&link);
            }
        }
    }

    /// Refreshes the control plane's addresses if that is due.
    async fn learn_members(&self, last_asked: &mut Option<Refresh>) {
        let brokers = self.advertised.borrow().len();
        if let Some(account) = &self.config.account
            && last_asked
                .is_none_or(|last| last.brokers != brokers || last.at.elapsed() > MEMBERS_INTERVAL)
            && let Ok(token) = self.config.token.token().await
            && account.learn(&token).await
        {
            *last_asked = Some(Refresh {
                at: Instant::now(),
                brokers,
            });
        }
    }
}

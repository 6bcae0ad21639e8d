//! This client's limits and timeouts, each with its reason.

use std::time::Duration;

pub use felix_connect::limits::{PROBE_TIMEOUT, STAGGER as PROBE_STAGGER};

/// The timeout for connecting. The control plane is on a nearby network, so this is long enough to resend a lost packet
/// twice.
pub const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

/// The timeout of an ordinary call. It allows for calls that create something, which wait for the control plane to
/// flush its disk.
pub const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// How long the control plane may hold a long poll for changes. It is below the control plane's own limit of 25 s.
pub const POLL_WAIT: Duration = Duration::from_secs(20);

/// Time for the answer to a long poll: the wait plus an ordinary call.
pub const POLL_TIMEOUT: Duration = Duration::from_secs(30);

/// First and longest pause between attempts while the control plane cannot be reached.
pub const RETRY_PAUSE: (Duration, Duration) =
    (Duration::from_millis(50), Duration::from_millis(2000));
pub(crate) const RETRY_PAUSE_MIN: Duration = RETRY_PAUSE.0;
pub(crate) const RETRY_PAUSE_MAX: Duration = RETRY_PAUSE.1;

/// The pause before the control plane is asked again about an unknown key, or after it failed to answer.
pub const CATALOGUE_PAUSE: Duration = Duration::from_secs(1);

/// Items asked for per page; the API's default.
pub const PAGE_ITEMS: usize = 1000;

/// The most bytes read from a successful answer. The largest real answer is a page of a thousand sessions of 64 KiB
/// each.
pub const ANSWER_BYTES_MAX: usize = 64 * 1024 * 1024;

/// The most bytes read from a catalogue snapshot. A snapshot has a few kilobytes for each stream, and up to 100,000
/// revocations of a few hundred bytes for each tenant.
pub const SNAPSHOT_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// The most pages read for one listing. No listing has more than a million items.
pub const PAGES_MAX: usize = 1_001;

/// The pause before a failed renewal of a credential is retried.
pub const CREDENTIAL_RETRY: Duration = Duration::from_secs(5);

/// How often a refused credential's files are checked for a replacement.
pub const CREDENTIAL_LOOK_INTERVAL: Duration = Duration::from_secs(5);

/// A token without an expiry is renewed this often.
pub const UNDATED_LIFE: Duration = Duration::from_secs(60);

/// The first and the longest pause before renewing a token that was refused soon after the last renewal. The first
/// pause is short, to recover quickly from two key rotations in a row. The longest limits the load from an account that
/// is refused permanently.
pub const REFUSED_PAUSE: (Duration, Duration) = (Duration::from_secs(1), Duration::from_secs(60));
pub(crate) const REFUSED_PAUSE_MIN: Duration = REFUSED_PAUSE.0;
pub(crate) const REFUSED_PAUSE_MAX: Duration = REFUSED_PAUSE.1;

/// The timeout of a heartbeat, whose answer the control plane delays by 300 ms. It leaves time for a second attempt
/// before the broker is marked down.
pub const HEARTBEAT_TIMEOUT: Duration = Duration::from_secs(1);

/// A heartbeat that has no answer after this long goes to the other addresses too. One slow answer and one lost
/// heartbeat must together take less than the 1.5 s after which a broker is marked down.
pub const HEARTBEAT_LATE: Duration = Duration::from_millis(500);

/// The pause after a failed heartbeat. It is short because a broker whose connection has closed is marked down unless
/// its next heartbeat arrives within half a second.
pub const HEARTBEAT_RETRY: Duration = Duration::from_millis(100);

/// Heartbeats pause if the broker's runtime has not run a probe task within this time. The control plane then marks the
/// hung broker down and gives its shards other leaders.
pub const STUCK_AFTER: Duration = Duration::from_secs(5);

/// Pause between attempts to register.
pub const REGISTER_RETRY: Duration = Duration::from_millis(500);

/// How many times a starting broker tries to register. If an earlier broker had the same name, the attempts must
/// continue until the control plane has marked that broker down.
pub const REGISTER_ATTEMPTS: u32 = 70;

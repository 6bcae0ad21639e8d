//! The table of problems: each one's stable reason, its usual remedy, and the other problems that it explains.

use felix_model::Remedy;

/// The names that a remedy may mention.
#[derive(Clone, Copy, Debug, Default)]
pub struct Names<'a> {
    /// The broker or host that has the problem.
    pub broker: &'a str,
    /// The broker that leads the shard.
    pub leader: &'a str,
    /// The arguments that select the shard in a command.
    pub shard: &'a str,
}

impl<'a> Names<'a> {
    /// The names for a problem of a broker, which concerns no particular shard.
    #[must_use]
    pub fn broker(broker: &'a str) -> Self {
        Self {
            broker,
            ..Self::default()
        }
    }
}

macro_rules! reasons {
    ($(
        #[doc = $meaning:literal]
        $reason:ident $code:literal => $remedy:ident $({ $($field:ident: $name:ident),+ })?, explains [$($symptom:ident),*];
    )+) => {
        /// The kind of a problem.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Reason {
            $( #[doc = $meaning] $reason, )+
        }

        impl Reason {
            pub const ALL: &'static [Self] = &[$( Self::$reason, )+];

            /// The name for programs. It never changes its meaning.
            #[must_use]
            pub const fn code(self) -> &'static str {
                match self { $( Self::$reason => $code, )+ }
            }

            /// The description in the manual.
            #[must_use]
            pub const fn meaning(self) -> &'static str {
                match self { $( Self::$reason => $meaning.trim_ascii(), )+ }
            }

            /// The action that usually ends the problem.
            #[must_use]
            pub const fn remedy(self, names: Names<'_>) -> Remedy<'_> {
                match self { $( Self::$reason => Remedy::$remedy $({ $($field: names.$name),+ })?, )+ }
            }

            /// The problems that this one can cause.
            #[must_use]
            pub const fn symptoms(self) -> &'static [Self] {
                match self { $( Self::$reason => &[$( Self::$symptom, )*], )+ }
            }
        }
    };
}

reasons! {
    /// Other machines cannot connect to some of a host's ports.
    IncomingBlocked "incoming_blocked" => OpenPorts, explains [Starting, NoHeartbeats, CopyUnreachable];
    /// A host cannot connect to some ports of any other host.
    OutgoingBlocked "outgoing_blocked" => OpenPorts, explains [Starting, NoHeartbeats, CopyUnreachable];
    /// A host's machine lacks its address, and no broker reaches it there.
    AddressChanged "address_changed" => SetAddress { host: broker }, explains [IncomingBlocked];
    /// Packets to or from a host are lost or much delayed.
    SlowLink "slow_link" => CheckNetwork, explains [NoHeartbeats, CopyBehind, CopySilent];
    /// A host's disk is far slower than those of the others.
    SlowDisk "slow_disk" => CheckDisk, explains [CopyBehind, CopySilent];
    /// A host's disk finishes no write.
    DiskStalled "disk_stalled" => CheckDisk, explains [Starting, NoHeartbeats, MemberStopped, CopySilent];
    /// A host's disk refuses writes.
    DiskFailed "disk_failed" => CheckDisk, explains [Starting, NoHeartbeats, MemberStopped, CopySilent, Failed];
    /// A host's member of the control plane has stopped, although its process runs.
    MemberStopped "member_stopped" => RestartHost, explains [];
    /// A broker is down, and its machine refuses connections.
    Stopped "stopped" => StartHost { host: broker }, explains [ClockUnconfirmed, CopyDown, NoMajority];
    /// A broker is down, and its machine does not answer.
    Unreachable "unreachable" => ReconnectHost { host: broker }, explains [ClockUnconfirmed, CopyDown, NoMajority];
    /// A broker is down, although its process accepts connections.
    NoHeartbeats "no_heartbeats" => InspectHost, explains [CopyDown, NoMajority];
    /// A host runs, but has not started its broker yet.
    Starting "starting" => InspectHost, explains [CopyDown, NoMajority];
    /// A host's clock disagrees with a majority of the brokers.
    ClockOff "clock_off" => SetClock, explains [Starting, ClockUnconfirmed];
    /// The clock of a broker without peers was set.
    ClockJumped "clock_jumped" => SetClock, explains [];
    /// No majority has agreed on the time since a broker started.
    ClockUnconfirmed "clock_unconfirmed" => StartBrokers, explains [];
    /// Another machine tried to use a host's key.
    KeyCopied "key_copied" => ReplaceKey { host: broker }, explains [];
    /// A broker without `felix-host` is down.
    BrokerDown "broker_down" => StartOrRemove { broker: broker }, explains [ClockUnconfirmed, CopyDown, NoMajority];
    /// A broker's disk is full.
    BrokerFull "broker_full" => FreeSpace, explains [DiskFull, CopyFull, NoRoom];
    /// A broker's disk has less than a tenth free.
    DiskLow "disk_low" => FreeSpace, explains [NoRoom];
    /// A broker's disk takes no new records, although it has free space.
    InodesOrQuota "inodes_or_quota" => CheckInodes, explains [DiskFull, CopyFull];
    /// A broker serves nothing until every share of a restored backup has joined.
    AwaitsShares "awaits_shares" => RestoreShares, explains [NotReported];
    /// A broker lacks a key with which history is encrypted.
    HistoryKeyMissing "history_key_missing" => ReturnKey, explains [StoreFailing];
    /// A broker cannot use the history store, so its disk fills up.
    StoreFailing "store_failing" => RepairStore, explains [BrokerFull, DiskLow];
    /// Too many copies of a shard are down.
    NoMajority "no_majority" => StartOrPromote { shard: shard }, explains [];
    /// A shard's leader has not reported on it.
    NotReported "not_reported" => WaitForLeader { leader: leader }, explains [];
    /// A shard's new leader has not finished taking over.
    TakingOver "taking_over" => WaitForLeader { leader: leader }, explains [];
    /// Too many copies of a shard may have lost acknowledged records.
    CopiesUntrusted "copies_untrusted" => PromoteSurvivor { shard: shard }, explains [];
    /// The copy on a shard's leader is damaged.
    Damaged "damaged" => RepairFromCopies { leader: leader }, explains [];
    /// A shard refuses writes for lack of space.
    DiskFull "disk_full" => FreeSpace, explains [];
    /// A shard's leader cannot serve it, usually because of its disk.
    Failed "failed" => InspectLeader { leader: leader }, explains [];
    /// A copy's broker is down.
    CopyDown "copy_down" => StartOrReplaceBroker, explains [];
    /// A copy is damaged, or differs from the leader's.
    Diverged "diverged" => ReplaceOddCopy { leader: leader }, explains [];
    /// A shard's leader cannot reach the broker of a copy.
    CopyUnreachable "copy_unreachable" => OpenPeerPort { broker: broker }, explains [];
    /// A copy's disk is full.
    CopyFull "copy_full" => FreeSpace, explains [];
    /// A copy does not answer its leader.
    CopySilent "copy_silent" => InspectCopy { broker: broker }, explains [];
    /// A copy is catching up.
    CopyBehind "copy_behind" => WatchLag { broker: broker }, explains [];
    /// The cluster has fewer brokers than a shard wants copies.
    TooFewBrokers "too_few_brokers" => AddBroker, explains [];
    /// No spare broker has room for a copy.
    NoRoom "no_room" => AddSpace, explains [];
    /// No spare broker is live to take a copy.
    NoDestination "no_destination" => AddDestination, explains [];
    /// A drain waits because moves are paused.
    Paused "paused" => ResumeMoves, explains [];
    /// A broker cannot stop while a shard's copies are changing.
    Changing "changing" => Wait, explains [];
    /// A broker cannot stop, because a shard has fewer than three copies.
    TooFewCopies "too_few_copies" => DrainOrAddCopies { broker: broker }, explains [];
    /// Only a newer release can describe the problem.
    Unknown "unknown" => InspectHost, explains [];
}

impl Reason {
    /// Finds the reason that a server named.
    #[must_use]
    pub fn from_code(code: &str) -> Self {
        let found = Self::ALL.iter().find(|reason| reason.code() == code);
        found.copied().unwrap_or(Self::Unknown)
    }

    /// Whether this problem can cause `symptom`, directly or through other problems.
    #[must_use]
    pub fn explains(self, symptom: Self) -> bool {
        let mut direct = self.symptoms().iter();
        direct.any(|&it| it == symptom || it.explains(symptom))
    }
}

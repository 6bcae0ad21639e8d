//! The table of remedies: the only place where a server or a library names a `felixctl` command.
//!
//! A test of `felixctl` checks that every command and option in the table exists.

use std::fmt;

macro_rules! remedies {
    ($( $name:ident $({ $($field:ident),+ })? => $advice:literal, )+) => {
        /// An action that ends a problem. It is displayed as advice for an operator, which programs must not parse.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        #[non_exhaustive]
        pub enum Remedy<'a> {
            $(
                #[doc = concat!("Reads: \"", $advice, "\".")]
                $name $({ $( #[doc = "Fills the placeholder of this name."] $field: &'a str, )+ })?,
            )+
        }

        impl Remedy<'static> {
            /// One of each remedy, with each field set to its own name.
            pub const EXAMPLES: &'static [Self] = &[
                $( Self::$name $({ $( $field: stringify!($field), )+ })?, )+
            ];
        }

        impl fmt::Display for Remedy<'_> {
            fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
                match self {
                    $( Self::$name $({ $($field),+ })? => write!(out, $advice), )+
                }
            }
        }
    };
}

remedies! {
    // Finding the cause
    RunDoctor => "run `felixctl doctor`",
    CheckShardIsServed => "`felixctl doctor` shows whether the shard is served",
    FixOtherProblems => "fix the other problems that `felixctl doctor` lists",
    ListBrokers => "see `felixctl broker ls`",
    ListMembers => "see `felixctl controlplane members ls`",
    ListShards => "see `felixctl shard ls`",
    ListMoves => "see `felixctl shard moves`",
    ListTransactions => "see `felixctl transaction ls`",
    ListContexts => "see `felixctl context ls`",
    ShowHistory => "see `felixctl history status`",
    FindDamage => "`felixctl shard ls` shows any damage, and `felixctl history status` any lost history",
    Wait => "wait",
    WaitForLeader { leader } => "wait a few seconds; if it lasts, read the log of {leader}",

    // Upgrades
    Finalize => "upgrade every broker, then run `felixctl cluster finalize`",
    UpgradeStopped => "upgrade to release 55996a6f first, or stop all hosts and start them with the new release",
    AdoptQueue { name } => "adopt it with `felixctl queue create {name}`",
    ConfirmRetention => "confirm with `felixctl stream set STREAM --retention-covers-commits`",

    // Setting hosts up
    SetUpHost => "`felixctl cluster init` or `felixctl cluster join`",
    FoundCluster => "run `felixctl cluster init`",
    RunAsOwner => "run this as the user who owns the directory, or through `felixctl cluster`",
    Invite => "get a new token with `felixctl cluster invite`",
    CopyInvitation => "copy the whole line that `felixctl cluster invite` prints",
    Join { member, token } => "felixctl cluster join {member} {token}",
    InviteAgain { host } => "run `felixctl cluster invite --replace {host}`",
    AdmitAgain { host } => "stop it, run `felixctl cluster invite --replace {host}` on a member, and join with --keep-data",
    SaveContext => "run `felixctl cluster connect`",
    SelectTenant => "`felixctl cluster connect --tenant NAME` selects another",

    // Hosts
    StartHost { host } => "start it, or open its firewall if it runs already; if it is permanently lost, run `felixctl cluster invite --replace {host}`",
    StartOrRemove { broker } => "start it; if it is permanently lost, run `felixctl broker remove {broker}`",
    RestartHost => "remove the cause, and restart the host",
    ReconnectHost { host } => "check its power, its network, its firewall and its address; if it is permanently lost, run `felixctl cluster invite --replace {host}`",
    SetAddress { host } => "give the machine that address back, or repair the forwarding to it; to keep a new address, stop the host, run `felixctl cluster invite --replace {host}`, and join with --keep-data and --address",
    CheckNetwork => "look for dropped packets with `ip -s link`, and for other traffic on its link",
    CheckDisk => "look for disk errors with `dmesg`, for lack of space, and for other programs that use the disk",
    OpenPorts => "open these ports in its firewall; it then returns by itself, with its data",
    InspectHost => "read its log, and check its disk and its outgoing connections",
    SetClock => "synchronise its clock with NTP",
    StartBrokers => "start the brokers that are down, and synchronise all clocks with NTP",
    ReplaceKey { host } => "if that process still runs, stop it; to give {host} a new key, stop it, run `felixctl cluster invite --replace {host}`, and join with --keep-data",

    // Copies of shards
    StartOrPromote { shard } => "start these brokers; if their disks are lost, run `felixctl shard promote {shard} --accept-loss`",
    PromoteSurvivor { shard } => "if brokers are down, start them with their own disks; otherwise stop the brokers that lost records, but leave one copy running, and run `felixctl shard promote {shard} --accept-loss`",
    KeepMajority => "Start or add brokers first, or undo a drain with `felixctl broker restore`. If their data is gone for good, see `felixctl shard promote`",
    RepairNetwork { broker } => "repair the network of {broker}, which still runs",
    StartOrReplaceBroker => "start or replace that broker; `felixctl broker remove NAME` removes it for good",
    RepairFromCopies { leader } => "start the shard's other brokers, so that {leader} can repair it; if all are running, restore the shard from a backup",
    RestoreOnlyCopy { leader } => "stop {leader}, and replace the shard's directory with a backup, or move it out of the data directory to start the shard empty",
    InspectLeader { leader } => "check the disk and the log of {leader}",
    ReplaceOddCopy { leader } => "if most copies agree, stop the broker with the odd one, move the shard's directory out of its data directory, and start it again; the log of {leader} has the offset",
    OpenPeerPort { broker } => "open the peer port between them; `felixctl broker info {broker}` shows the port",
    InspectCopy { broker } => "check the disk and the log of {broker}; restart it if its files were changed while it ran",
    WatchLag { broker } => "wait; if the lag in `felixctl shard ls` does not fall, check the disk and the network of {broker}",
    AddBroker => "add a broker",
    ChangeCopies => "to change that, run `felixctl stream set STREAM --replication COPIES`",
    ReduceCopies { name, namespace, copies } => "add a broker, or run `felixctl stream set {name} --namespace {namespace} --replication {copies}`",
    ReduceCacheCopies { name, namespace, copies } => "add a broker, or run `felixctl cache set {name} --namespace {namespace} --replication {copies}`",
    AddDestination => "start or add a broker, or run `felixctl broker restore` on a drained one",
    ResumeMoves => "run `felixctl shard resume`",
    Drain { broker } => "run `felixctl broker drain {broker} --wait` first",
    DrainOrAddCopies { broker } => "run `felixctl broker drain {broker} --wait` first, or add copies",

    // Space
    FreeSpace => "grow the disk, or delete a stream's oldest records with `felixctl stream set STREAM --retention-size SIZE`",
    CheckInodes => "check its inodes with `df -i`, and its quota",
    AddSpace => "add a broker, grow the disk, or delete a stream's oldest records with `felixctl stream set STREAM --retention-size SIZE`",
    MakeRoom => "run `felixctl doctor`, and repair the history store if it fails; otherwise grow the disk, lower a stream's retention, or purge or delete one",
    ChooseDestination => "`felixctl broker ls` shows the free space. Choose another destination, or free space there",
    FreeQuota => "`felixctl quota usage` shows the usage; purge or delete a stream, lower its retention, cancel waiting jobs with `felixctl schedule cancel`, or raise the quota",
    Purge => "use retention or `felixctl stream purge`",

    // History
    NameStore => "an operator names one with `felixctl history set URL`",
    KeepStore => "keep that store, which `felixctl history status` shows. Only if you have moved its objects, adopt their new place with `felixctl history resume --store URL`",
    AdoptStore { url } => "run `felixctl history resume --store {url}`",
    AdoptOwnStore => "run `felixctl history resume --store URL` while a broker is up. `felixctl dev` must then run without `--history`",
    RepairStore => "repair the store or the broker's access to it; publishes are refused once the disk is full. If it has every object except `owner`, write a new id into it and run `felixctl history resume --store URL`. If the store is gone for good, run `felixctl history set URL --start-over`",
    ReturnKey => "add the key to the broker's `history_key_file`, and restart the broker; publishes are refused once the disk is full",
    ForgetKey => "see `felixctl history forget-key --help`",
    VerifyHistory => "run `felixctl history verify`",
    RestoreOrSkip => "restore the object or the key that `felixctl doctor` names, or give the records up with `felixctl history skip`",
    ResumeDeletion => "run `felixctl history resume`",

    // Backups
    BackUpRunningLedger => "copy a running one with `felixctl backup`",
    RestoreCluster => "restore it with `felixctl cluster restore`",
    RestoreNode => "restore it with `felixctl restore`",
    RestoreLedger => "restore it with `felix-controlplane restore`",
    ListBackups => "`felixctl backup ls LOCATION` prints the full name of each backup",
    NameDirectory { name } => "the commands are `felixctl backup ls` and `felixctl backup verify`; to write a backup into a directory named {name}, give ./{name}",
    CheckEncryptedHistory => "`felixctl history verify` checks them in a running cluster",
    CreateNamespace { namespace } => "run `felixctl namespace create {namespace}` first",
    HoldStream { name } => "`felixctl cluster hold-retention --stream {name}` extends or ends the hold",
    ResumeSchedules { name } => "`felixctl schedule resume {name}` resumes them",
    AwaitCopies => "`felixctl doctor --wait` returns once they are complete",
    RestoreShares => "run `felixctl cluster restore --share` on the remaining machines; then join them, or start their brokers",

    // Applications
    StartNode => "start a node with `felixctl dev`",
    WriteCredentials => "write a new one with `felixctl service-account key add NAME --credentials FILE`",
    SignIn => "sign in with `felixctl login`",
    UseRoles => "use `felixctl rbac`",
    UseLocalConsole => "run `felixctl console`",
    CreateCache { name } => "run `felixctl cache create {name}`",
    ChangeKeep { name } => "change it with `felixctl queue create {name} --keep TIME`",
    ReadLargeBatch => "read it with `felixctl read`, and move the consumer past it",
    AbortTransaction => "end it with `felixctl transaction abort`",
}

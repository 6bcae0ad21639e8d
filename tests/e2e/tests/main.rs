//! The crate's integration tests, linked as one program.

mod backup;
mod caches;
mod certificates;
mod commits;
mod compaction;
mod counters;
mod credentials;
mod damage;
mod disk;
mod drain;
mod expiry;
mod failover;
mod groups;
mod handshakes;
mod issuers;
mod kafka_answers;
mod kafka_logins;
mod kafka_outage;
#[cfg(test)]
mod kafka_wire;
#[cfg(test)]
mod leader_change;
mod lossy;
mod members;
mod mutilated;
mod open_files;
mod operators;
mod positions;
mod publishing;
mod quotas;
mod raw;
mod raw_groups;
mod reading;
mod readings_client;
mod reconnect;
mod restart;
mod retention;
mod revocation;
mod schedules;
mod shared_connections;
mod slow_reader;
mod strangers;
mod tokens;
mod trim;
mod words;
mod workers;

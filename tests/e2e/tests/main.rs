//! The crate's integration tests, linked as one program.

mod backup;
mod caches;
mod certificates;
mod commits;
mod compaction;
mod credentials;
mod damage;
mod disk;
mod drain;
mod expiry;
mod groups;
mod issuers;
mod kafka_answers;
mod kafka_logins;
#[cfg(test)]
mod kafka_wire;
mod lossy;
mod members;
mod mutilated;
mod operators;
mod publishing;
mod quotas;
mod raw;
mod raw_groups;
mod reading;
mod readings_client;
mod reconnect;
mod restart;
mod revocation;
mod schedules;
mod shared_connections;
mod slow_reader;
mod strangers;
mod tokens;
mod trim;
mod words;

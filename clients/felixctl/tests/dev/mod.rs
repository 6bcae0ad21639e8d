//! Runs `felixctl` commands against a real node that `felixctl dev` started.

#![expect(
    clippy::expect_used,
    reason = "a failed expectation should fail the test"
)]

mod backup;
mod cluster;
mod contents;
mod credentials;
mod files;
mod golden;
mod life;
mod listing;
mod node;
mod notices;
mod people;
mod providers;
mod publishing;
mod queues;
mod readings;
mod records;
mod shell;
mod sign_in;
mod stand_in;
mod terminal;
mod transactions;
mod usability;

//! The program against a real node: `felixctl dev` in one process, commands in others.

#![expect(clippy::expect_used, reason = "a test that cannot go on has failed")]

mod backup;
mod cluster;
mod contents;
mod credentials;
mod files;
mod golden;
mod life;
mod listing;
mod node;
mod people;
mod providers;
mod publishing;
mod readings;
mod records;
mod shell;
mod sign_in;
mod stand_in;
mod terminal;
mod usability;

//! The crate's integration tests, linked as one program.

mod cache_batches;
mod cache_random;
mod cache_scripts;
mod groups;
mod membership;
mod model;
mod random;
mod script;
mod scripts;
mod state;
mod team_members;
mod teams;

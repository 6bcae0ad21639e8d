//! The crate's integration tests, linked as one program.

mod api;
#[cfg(test)]
mod bad_instance;
mod instances;
mod kill;
mod member_certificates;
mod members;
#[cfg(test)]
mod postgres_archive;
#[cfg(test)]
mod round_trip;
#[cfg(test)]
mod support;

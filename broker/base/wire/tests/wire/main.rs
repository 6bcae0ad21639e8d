//! Tests the crate against the vectors under `tests/compat/vectors/wire`.

#[cfg(test)]
mod ask_samples;
#[cfg(test)]
mod catalogue_samples;
#[cfg(test)]
mod document;
#[cfg(test)]
mod edges;
#[cfg(test)]
mod extension;
#[cfg(test)]
mod fuzz_replay;
#[cfg(test)]
mod history_samples;
#[cfg(test)]
mod hostile;
#[cfg(test)]
mod job_samples;
#[cfg(test)]
mod messages;
#[cfg(test)]
mod negotiation;
#[cfg(test)]
mod properties;
#[cfg(test)]
mod queue_samples;
#[cfg(test)]
mod raw;
#[cfg(test)]
mod raw_samples;
#[cfg(test)]
mod reply_samples;
#[cfg(test)]
mod requests;
#[cfg(test)]
mod samples;
#[cfg(test)]
mod session;
#[cfg(test)]
mod support;
#[cfg(test)]
mod transaction_samples;
#[cfg(test)]
mod vectors;

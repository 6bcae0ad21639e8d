//! Tests the client against a fake broker that answers late, wrongly, out of order or not at all. `tests/e2e` tests it
//! against a real broker.

#[cfg(test)]
mod caches;
#[cfg(test)]
mod connect;
#[cfg(test)]
mod fake;
#[cfg(test)]
mod groups;
#[cfg(test)]
mod jobs;
#[cfg(test)]
mod keeping;
#[cfg(test)]
mod liveness;
#[cfg(test)]
mod order;
#[cfg(test)]
mod producer;
#[cfg(test)]
mod publish;
#[cfg(test)]
mod queues;
#[cfg(test)]
mod raw;
#[cfg(test)]
mod reading;
#[cfg(test)]
mod requests;
#[cfg(test)]
mod resume;
#[cfg(test)]
mod routing;
#[cfg(test)]
mod series;
#[cfg(test)]
mod settling;
#[cfg(test)]
mod subscribe;
#[cfg(test)]
mod transactions;
#[cfg(test)]
mod watches;

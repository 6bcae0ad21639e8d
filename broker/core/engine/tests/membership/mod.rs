//! Tests group membership, by example and on a simulated network that loses and delays messages.

#[cfg(test)]
mod classic;
#[cfg(test)]
mod classic_world;
#[cfg(test)]
mod native;
#[cfg(test)]
mod native_world;

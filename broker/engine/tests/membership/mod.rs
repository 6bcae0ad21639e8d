//! Who is in a group and works on what: by example, and in a world that loses and delays messages.

#[cfg(test)]
mod classic;
#[cfg(test)]
mod classic_world;
#[cfg(test)]
mod native;
#[cfg(test)]
mod native_world;

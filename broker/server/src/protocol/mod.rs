//! Turns requests into operations and outcomes into answers. It checks no permission.

mod acks;
pub(crate) mod answers;
pub(crate) mod authenticate;
pub(crate) mod client_certificate;
pub(crate) mod connection;
pub(crate) mod dispatch;
pub(crate) mod event_stream;
mod events;
pub(crate) mod extensions;
pub(crate) mod link;
pub(crate) mod login;
mod principals;
mod publish;
mod published;
pub(crate) mod service;
pub(crate) mod stream;
pub(crate) mod tunnels;

//! Reads and writes the text files of servers and clients: their encodings, TOML, sizes, and files that hold secrets.
//!
//! It does not know what any file means. Clients use it too, so it has no large dependency.
//!
//! Begin with [`read`].

#![warn(clippy::print_stdout, clippy::print_stderr)]

mod encoding;
mod private_file;
mod size;
mod toml_file;

pub use encoding::{CONFIG_BYTES_MAX, decode, read, read_bytes, read_secret, to_utf8};
pub use private_file::write_private;
pub use size::{BadSize, show_size, size};
pub use toml_file::parse_toml;

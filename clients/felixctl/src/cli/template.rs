//! The arguments of `namespace template`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Commands on templates.
#[derive(Debug, Subcommand)]
pub enum TemplateCommand {
    /// List the templates of the namespace
    #[command(visible_alias = "list")]
    Ls,
    /// Show one template, as JSON that `set --file` accepts
    #[command(visible_alias = "info")]
    Show {
        /// The template
        template: String,
    },
    /// Create or replace a template
    Set(TemplateSet),
    /// Create any missing streams and caches of a room
    Open {
        /// The template
        template: String,
        /// The room: letters, digits, `_` and `-`
        scope: String,
    },
    /// Remove a template; rooms created from it are kept
    Rm {
        /// The template
        template: String,
        /// Do not ask for confirmation
        #[arg(short = 'y', long)]
        yes: bool,
    },
}

/// Set a template. It replaces one of the same name.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Examples:
  felixctl namespace template set doc --prefix doc- --stream edits --memory-stream cursors \\
    --memory-cache presence --cache snapshot
  felixctl namespace template show doc > doc.json
  felixctl namespace template set doc --file doc.json

The room `plans` then has the streams doc-plans-edits and doc-plans-cursors. Opening
a room needs `template.use` over the namespace and a right to use each part of the room.")]
pub struct TemplateSet {
    /// Name of the template
    pub template: String,
    /// Prefix for the names of a room's streams and caches
    #[arg(long, value_name = "PREFIX", required_unless_present = "file")]
    pub prefix: Option<String>,
    /// A durable stream of each room (repeatable)
    #[arg(long = "stream", value_name = "NAME")]
    pub streams: Vec<String>,
    /// An in-memory stream of each room
    #[arg(long = "memory-stream", value_name = "NAME")]
    pub memory_streams: Vec<String>,
    /// A durable cache of each room; caches also hold counters
    #[arg(long = "cache", value_name = "NAME")]
    pub caches: Vec<String>,
    /// An in-memory cache of each room
    #[arg(long = "memory-cache", value_name = "NAME")]
    pub memory_caches: Vec<String>,
    /// The most rooms that may exist at a time [default: 1000]
    #[arg(long, value_name = "N")]
    pub rooms_max: Option<u32>,
    /// Read the template from a JSON file, which can hold any stream or cache setting
    #[arg(long, value_name = "FILE", conflicts_with_all = ["prefix", "streams", "memory_streams", "caches", "memory_caches", "rooms_max"])]
    pub file: Option<PathBuf>,
}

//! The options of `felixctl console`.

use clap::Args;

/// Open the web console with the current context.
#[derive(Clone, Debug, Args)]
#[command(after_help = "\
The console listens on 127.0.0.1 until you press Ctrl-C. Its link works once, in one browser.
To use it from another machine, forward the same port: ssh -L 8788:127.0.0.1:8788 HOST")]
pub struct Console {
    /// Listen on this port [default: a free one]
    #[arg(long)]
    pub port: Option<u16>,
    /// Only print the link
    #[arg(long)]
    pub no_browser: bool,
    /// Refuse every change
    #[arg(long)]
    pub read_only: bool,
}

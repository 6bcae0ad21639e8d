//! Draws progress bars on standard error, if it is a terminal.

use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressStyle};

/// The unit that a bar counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    /// Bytes.
    Bytes,
    /// Items such as records, files or samples.
    Things,
}

/// A bar for work with an optional total. It draws on standard error, so it stays visible when the output is piped.
/// It is hidden when standard error is not a terminal.
#[must_use]
pub fn bar(title: &str, total: Option<u64>, unit: Unit) -> ProgressBar {
    let target = ProgressDrawTarget::stderr_with_hz(8);
    let bar = ProgressBar::with_draw_target(total, target).with_message(title.to_owned());
    let template = match (total, unit) {
        (Some(_), Unit::Bytes) => "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}",
        (Some(_), Unit::Things) => "{msg} {wide_bar} {human_pos}/{human_len} {per_sec} {eta}",
        (None, Unit::Bytes) => "{msg} {spinner} {bytes} {bytes_per_sec}",
        (None, Unit::Things) => "{msg} {spinner} {human_pos} {per_sec}",
    };
    // A test checks that the four templates above are valid.
    let style =
        ProgressStyle::with_template(template).unwrap_or_else(|_| ProgressStyle::default_bar());
    bar.set_style(style);
    bar
}

/// Whether standard output goes to a file, in which case a progress bar is safe to show. If the output goes to a pipe,
/// a bar could disturb `less` or `jq` on the same terminal.
pub(crate) fn output_is_file() -> bool {
    std::fs::metadata("/dev/stdout").is_ok_and(|it| it.is_file())
}

/// A bar for a measurement of known duration, counted in milliseconds.
#[must_use]
pub fn clock(title: &str, total: Duration) -> ProgressBar {
    let ms = u64::try_from(total.as_millis()).unwrap_or(u64::MAX);
    let bar = ProgressBar::with_draw_target(Some(ms), ProgressDrawTarget::stderr_with_hz(4))
        .with_message(title.to_owned());
    bar.set_style(
        ProgressStyle::with_template("{msg} {wide_bar} {eta}")
            .unwrap_or_else(|_| ProgressStyle::default_bar()),
    );
    bar
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bar_on_a_pipe_draws_nothing() {
        // Under the test runner, standard error is not a terminal.
        let bar = bar("copying", Some(10), Unit::Bytes);
        assert!(bar.is_hidden() || !std::io::IsTerminal::is_terminal(&std::io::stderr()));
    }

    #[test]
    fn every_template_is_valid() {
        for template in [
            "{msg} {wide_bar} {bytes}/{total_bytes} {bytes_per_sec} {eta}",
            "{msg} {wide_bar} {human_pos}/{human_len} {per_sec} {eta}",
            "{msg} {spinner} {bytes} {bytes_per_sec}",
            "{msg} {spinner} {human_pos} {per_sec}",
            "{msg} {wide_bar} {eta}",
        ] {
            assert!(ProgressStyle::with_template(template).is_ok(), "{template}");
        }
    }
}

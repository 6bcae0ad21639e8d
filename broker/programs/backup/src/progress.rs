//! Turns the events of an operation into a progress bar and lines, for a program that says where they go.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use indicatif::{ProgressBar, ProgressDrawTarget, ProgressFinish, ProgressStyle};
use tokio::task::JoinSet;

use crate::events::{Event, Events, Notice, Phase};

/// How often progress and a failing store are reported as lines.
const LINE_INTERVAL: Duration = Duration::from_secs(30);
/// How often progress is drawn on a terminal.
const TICK: Duration = Duration::from_millis(200);

impl Events {
    /// Draws the progress on `target`, and passes the notices to `print`. If `target` is no terminal, the progress
    /// becomes notices too. The bar is cleared when the last clone is dropped.
    #[must_use]
    pub fn with_progress(target: fn() -> ProgressDrawTarget, print: fn(Notice<'_>)) -> Self {
        let progress = Mutex::new(Progress {
            target,
            print,
            bar: None,
            last_delay_interval: None,
        });
        Self::new(move |event| {
            let mut progress = progress.lock().unwrap_or_else(PoisonError::into_inner);
            progress.show(event);
        })
    }
}

struct Progress {
    target: fn() -> ProgressDrawTarget,
    print: fn(Notice<'_>),
    bar: Option<Bar>,
    /// The number of the interval in which a failing store was last reported.
    last_delay_interval: Option<u128>,
}

/// The bar of one phase. Dropping it clears it.
struct Bar {
    drawn: ProgressBar,
    /// The task that reports the progress as lines, if the bar is hidden.
    _lines: JoinSet<()>,
}

impl Progress {
    fn show(&mut self, event: Event<'_>) {
        match event {
            Event::Opened => self.begin(None),
            Event::Began(phase) => self.begin(Some(phase)),
            Event::Transferred { bytes } => {
                if let Some(bar) = &self.bar {
                    bar.drawn.inc(bytes);
                }
            }
            Event::Ended => self.bar = None,
            Event::Notice(notice @ Notice::StoreDelayed { .. }) => {
                let interval = u128::from(felix_process::unix_ms()) / LINE_INTERVAL.as_millis();
                if self.last_delay_interval.replace(interval) != Some(interval) {
                    (self.print)(notice);
                }
            }
            Event::Notice(notice) => (self.print)(notice),
        }
    }

    fn begin(&mut self, phase: Option<Phase>) {
        // Clear the old bar before the new one is drawn.
        self.bar = None;
        let style = ProgressStyle::with_template("{spinner} {msg}: {bytes} {bytes_per_sec}");
        let drawn = ProgressBar::with_draw_target(None, (self.target)())
            .with_style(style.unwrap_or_else(|_| ProgressStyle::default_spinner()))
            .with_finish(ProgressFinish::AndClear);
        let mut lines = JoinSet::new();
        if drawn.is_hidden() {
            lines.spawn(print_lines(drawn.clone(), phase, self.print));
        } else if let Some(phase) = phase {
            drawn.set_message(phase.to_string());
            drawn.enable_steady_tick(TICK);
        }
        self.bar = Some(Bar {
            drawn,
            _lines: lines,
        });
    }
}

/// Reports the progress regularly, even while no bytes move.
async fn print_lines(bar: ProgressBar, phase: Option<Phase>, print: fn(Notice<'_>)) {
    loop {
        tokio::time::sleep(LINE_INTERVAL).await;
        print(match phase {
            Some(phase) => Notice::StillInPhase {
                phase,
                bytes: bar.position(),
            },
            None => Notice::StillRunning {
                elapsed: bar.elapsed(),
            },
        });
    }
}

//! Adds colours on a terminal, unless `NO_COLOR` is set.

/// Whether text is decorated. `NO_COLOR` and a pipe both turn decoration off.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Style {
    on: bool,
    /// Columns of the terminal; `None` in a pipe.
    pub(super) width: Option<usize>,
}

impl Style {
    /// Creates a style that decorates text if `on` is true.
    #[must_use]
    pub fn new(on: bool) -> Self {
        Self { on, width: None }
    }

    pub(super) fn within(self, width: Option<usize>) -> Self {
        Self { width, ..self }
    }

    /// Important text.
    #[must_use]
    pub fn bold(self, text: &str) -> String {
        self.wrap("1", text)
    }

    /// Less important text.
    #[must_use]
    pub fn dim(self, text: &str) -> String {
        self.wrap("2", text)
    }

    /// Text that reports success.
    #[must_use]
    pub fn good(self, text: &str) -> String {
        self.wrap("32", text)
    }

    fn wrap(self, code: &str, text: &str) -> String {
        if self.on {
            format!("\u{1b}[{code}m{text}\u{1b}[0m")
        } else {
            text.to_owned()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_decorated_when_style_is_off() {
        assert_eq!(Style::new(false).bold("x"), "x");
        assert_eq!(Style::new(true).bold("x"), "\u{1b}[1mx\u{1b}[0m");
    }
}

//! Asks for confirmation before something is destroyed, or finished work is repeated.

use std::io::{self, BufRead, IsTerminal as _, Write};

use crate::exit::{Exit, Failure};

/// Whether to ask for confirmation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Confirmation {
    /// Ask on a terminal; without one, refuse.
    Ask,
    /// `--yes` was given.
    Never,
}

impl From<bool> for Confirmation {
    fn from(yes: bool) -> Self {
        if yes { Self::Never } else { Self::Ask }
    }
}

/// Asks the user to type the name of the item to destroy. That guards against running the command in the wrong
/// terminal, or confirming out of habit. Without a terminal, the command is refused.
///
/// # Errors
/// When the answer is wrong, there is no terminal, or the terminal fails.
pub fn destroy(what: &str, name: &str, asking: Confirmation) -> Result<(), Failure> {
    accept(&format!("removes {what}"), name, asking)
}

/// Like [`destroy`], for any consequence. `what` completes a sentence that begins with "This".
pub(crate) fn accept(what: &str, name: &str, asking: Confirmation) -> Result<(), Failure> {
    if asking == Confirmation::Never {
        return Ok(());
    }
    if !io::stdin().is_terminal() {
        return Err(Failure::usage(format!("This {what}.")).with_hint("Add --yes to confirm."));
    }
    ask(what, name, &mut io::stdin().lock(), &mut io::stderr())
}

fn ask(
    what: &str,
    name: &str,
    from: &mut impl BufRead,
    to: &mut impl Write,
) -> Result<(), Failure> {
    write!(to, "This {what}. Type {name} to confirm: ")?;
    to.flush()?;
    let mut answer = String::new();
    from.read_line(&mut answer)?;
    if answer.trim() == name {
        return Ok(());
    }
    Err(Failure::new(
        Exit::Failed,
        format!("that is not {name:?}; nothing was done"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn answer(typed: &str) -> Result<(), Failure> {
        ask(
            "removes stream orders",
            "orders",
            &mut typed.as_bytes(),
            &mut Vec::new(),
        )
    }

    #[test]
    fn only_the_exact_name_confirms() {
        assert!(answer("orders\n").is_ok());
        for typed in ["", "\n", "y\n", "yes\n", "Orders\n", "orders2\n"] {
            assert_eq!(answer(typed).expect_err(typed).exit, Exit::Failed);
        }
    }

    #[test]
    fn the_yes_flag_skips_the_prompt() {
        assert!(destroy("stream orders", "orders", Confirmation::from(true)).is_ok());
    }
}

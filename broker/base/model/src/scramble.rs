//! Lets tests make servers' messages unreadable, to show that no program decides anything from their wording.

use std::sync::LazyLock;

/// Always false in a release build.
static IS_ON: LazyLock<bool> = LazyLock::new(|| {
    cfg!(debug_assertions) && std::env::var_os("SCRAMBLE_FELIX_MESSAGES").is_some()
});

/// Passes a message for people on unchanged, unless this is a debug build and `SCRAMBLE_FELIX_MESSAGES` is set. A
/// server calls it on every such text that it sends.
#[must_use]
pub fn for_people(message: String) -> String {
    match *IS_ON {
        true => scramble(&message),
        false => message,
    }
}

/// Replaces each letter and digit by the next one, so that different messages stay different.
fn scramble(message: &str) -> String {
    let next = |character| match character {
        'z' => 'a',
        'Z' => 'A',
        '9' => '0',
        'a'..='y' | 'A'..='Y' | '0'..='8' => char::from(character as u8 + 1),
        other => other,
    };
    message.chars().map(next).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_word_or_number_survives_scrambling() {
        assert_eq!(scramble("Size: 19 up to é"), "Tjaf: 20 vq up é");
    }
}

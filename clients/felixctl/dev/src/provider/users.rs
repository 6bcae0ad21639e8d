//! The users who can sign in: three built-in ones, and any other name that is typed in.

/// The group that every user belongs to.
pub(crate) const PEOPLE: &str = "people";
/// The administrators' group.
pub(crate) const ADMINS: &str = "admins";

/// The users that the sign-in page offers. The first one is an administrator.
pub(super) const KNOWN: [&str; 3] = ["Ada", "Grace", "Linus"];

/// The longest name, in characters.
const NAME_CHARS_MAX: usize = 64;

/// A user who signs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct User {
    name: String,
}

/// The name is not a valid user name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "a name must have 1 to {NAME_CHARS_MAX} letters, digits, spaces, `.`, `-` or `_`, and start \
     with a letter or digit"
)]
pub(super) struct BadPerson;

impl User {
    /// Parses a user's name. Surrounding spaces are ignored, and so is the case of a built-in name.
    pub(super) fn named(name: &str) -> Result<Self, BadPerson> {
        let name = name.trim();
        let allowed = |c: char| c.is_alphanumeric() || matches!(c, ' ' | '.' | '-' | '_');
        let first = name.chars().next().is_some_and(char::is_alphanumeric);
        if !first || !name.chars().all(allowed) || name.chars().count() > NAME_CHARS_MAX {
            return Err(BadPerson);
        }
        let known = KNOWN.iter().find(|known| known.eq_ignore_ascii_case(name));
        let name = known.map_or(name, |known| known).to_owned();
        Ok(Self { name })
    }

    /// The display name.
    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// The `sub` claim: the name in lower case, with `-` for spaces.
    pub(super) fn subject(&self) -> String {
        self.name.to_lowercase().replace(' ', "-")
    }

    /// An address at `example.com`, which is reserved for examples.
    pub(super) fn email(&self) -> String {
        format!("{}@example.com", self.subject())
    }

    pub(super) fn groups(&self) -> Vec<&'static str> {
        match KNOWN.first() {
            Some(first) if *first == self.name => vec![PEOPLE, ADMINS],
            _ => vec![PEOPLE],
        }
    }
}

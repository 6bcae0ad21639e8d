//! Accepts every common spelling of an option's value, and suggests options that were mistyped.

use std::any::TypeId;
use std::ffi::{OsStr, OsString};

use clap::builder::{BoolishValueParser, PossibleValue, PossibleValuesParser, TypedValueParser};
use clap::error::{ContextKind, ContextValue};
use clap::{Arg, Command, Error};
use felix_model::close_matches;

/// The names that other tools have for removing something.
const REMOVING: [&str; 4] = ["rm", "remove", "del", "delete"];

/// Makes all choices ignore case, `-` and `_`, all booleans accept yes, no, on and off, and every command that removes
/// something answer to all of [`REMOVING`].
pub(super) fn lenient(mut command: Command) -> Command {
    if REMOVING.contains(&command.get_name()) {
        let has =
            |word| command.get_name() == word || command.get_all_aliases().any(|it| it == word);
        let missing: Vec<_> = REMOVING.into_iter().filter(|word| !has(*word)).collect();
        command = command.aliases(missing);
    }
    command.mut_subcommands(lenient).mut_args(|arg| {
        let parser = arg.get_value_parser();
        let choices: Vec<_> = parser.possible_values().into_iter().flatten().collect();
        if choices.is_empty() || !arg.get_action().takes_values() {
            arg
        } else if parser.type_id() == TypeId::of::<bool>() {
            arg.value_parser(BoolishValueParser::new())
        } else if parser.type_id() == TypeId::of::<String>() {
            arg.value_parser(Choice(choices.into()))
        } else {
            arg.ignore_case(true)
        }
    })
}

/// Whether two words differ only in case, `-` and `_`.
pub(crate) fn same_word(one: &str, other: &str) -> bool {
    one.replace(['-', '_'], "")
        .eq_ignore_ascii_case(&other.replace(['-', '_'], ""))
}

/// Parses one of these words, in any spelling, into its value.
pub(super) fn one_of<T: Copy + Send + Sync + 'static>(
    choices: &'static [(&'static str, T)],
) -> impl TypedValueParser<Value = T> {
    let words = PossibleValuesParser::new(choices.iter().map(|(word, _)| *word));
    Choice(words).try_map(move |typed| {
        let found = choices.iter().find(|(word, _)| same_word(word, &typed));
        found.map(|(_, value)| *value).ok_or("unknown choice")
    })
}

#[derive(Clone)]
struct Choice(PossibleValuesParser);

impl TypedValueParser for Choice {
    type Value = String;

    fn parse_ref(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
    ) -> Result<String, Error> {
        let mut choices = self.possible_values().into_iter().flatten();
        match choices.find(|choice| same_word(choice.get_name(), &value.to_string_lossy())) {
            Some(choice) => Ok(choice.get_name().to_owned()),
            None => self.0.parse_ref(command, arg, value),
        }
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.0.possible_values()
    }
}

/// Adds the closest option or command to an "unexpected argument" error. clap's own suggestions miss swapped letters in short
/// names.
pub(crate) fn suggest_option(mut error: Error, root: &Command, args: &[OsString]) -> Error {
    let typed = error
        .get(ContextKind::InvalidArg)
        .map(ToString::to_string)
        .unwrap_or_default();
    let command = args.iter().fold(root, |command, word| {
        command.find_subcommand(word).unwrap_or(command)
    });
    let options = command
        .get_arguments()
        .chain(root.get_arguments())
        .filter_map(Arg::get_long);
    let is_cache_set =
        command.get_name() == "set" && command.get_positionals().any(|arg| arg.get_id() == "cache");
    let tip = match typed.strip_prefix("--") {
        Some(typed) => close_matches(typed, options)
            .first()
            .map(|option| format!("did you mean --{option}?")),
        None => is_cache_set.then(|| "to set a key, use `felixctl cache put`".to_owned()),
    };
    if let Some(tip) = tip {
        error.remove(ContextKind::SuggestedArg);
        error.insert(
            ContextKind::Suggested,
            ContextValue::StyledStrs(vec![tip.into()]),
        );
    }
    error
}

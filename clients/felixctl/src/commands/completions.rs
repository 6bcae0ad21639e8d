//! `completions`: scripts for shells, and the stream, cache and queue names that those scripts ask for.

use std::time::Duration;

use clap::FromArgMatches as _;
use clap_complete::Shell;

use super::{App, Collection};
use crate::cli::{self, Global};
use crate::exit::Failure;

/// The timeout for listing names. It is short, so that the shell does not hang when the control plane is down.
const TIMEOUT: Duration = Duration::from_secs(3);
/// A placeholder for the word that is being completed.
const CURSOR: &str = "cursor-position";

const BASH: &str = r#"
_felixctl_names() {
    local name words
    COMPREPLY=()
    read -ra words <<< "${COMP_LINE:0:COMP_POINT-${#2}}"
    while read -r name; do
        [[ $name == "$2"* ]] && COMPREPLY+=("$name")
    done < <("$1" completions bash -- "${words[@]}" 2>/dev/null)
    ((${#COMPREPLY[@]})) || _felixctl "$@"
}
complete -F _felixctl_names -o bashdefault -o default felixctl
"#;

const FISH: &str = "
complete -c felixctl -a '(felixctl completions fish -- (commandline -opc) 2>/dev/null)'
";

/// Prints the completion script of a shell.
pub(super) fn script(app: &App, shell: Shell) -> Result<(), Failure> {
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut cli::command(), "felixctl", &mut script);
    for (_, hook) in [(Shell::Bash, BASH), (Shell::Fish, FISH)]
        .iter()
        .filter(|(hooked, _)| *hooked == shell)
    {
        script.extend(hook.bytes());
    }
    Ok(app.output.text(&String::from_utf8_lossy(&script))?)
}

/// Prints the names that can follow these words, using the connection options among them.
pub(super) async fn names(app: &App, words: &[String]) -> Result<(), Failure> {
    let words = words.iter().map(String::as_str).chain([CURSOR]);
    let Ok(matches) = cli::command()
        .ignore_errors(true)
        .try_get_matches_from(words)
    else {
        return Ok(());
    };
    let commands = std::iter::successors(Some(&matches), |parent| {
        parent.subcommand().map(|(_, child)| child)
    });
    let leaf = commands.last().unwrap_or(&matches);
    let at_cursor = |kind: &&str| {
        leaf.try_get_raw(kind)
            .ok()
            .flatten()
            .is_some_and(|mut raw| raw.any(|it| it == CURSOR))
    };
    let (Some(kind), Ok(global)) = (
        ["stream", "cache", "queue"].into_iter().find(at_cursor),
        Global::from_arg_matches(&matches),
    ) else {
        return Ok(());
    };
    let app = App {
        global: Global {
            timeout: Some(TIMEOUT),
            ..global
        },
        surroundings: app.surroundings.clone(),
        output: app.output,
    };
    let all = Collection::open(&app, &app.settings()?, kind).await?;
    let names = all.names().await?;
    let lines = names.iter().map(|name| app.output.name(name) + "\n");
    Ok(app.output.text(&lines.collect::<String>())?)
}

//! Builds each command's help from its description, its own options and examples.

use clap::{Arg, ArgAction, Command};

/// Examples for the commands that have none in their definition.
const EXAMPLES: &str = include_str!("examples.txt");
const FOOTER: &str = "See `felixctl --help` for --json, --context and the connection options.";
/// Lists the commands of `felix-pipeline`, so that this help works without that program.
pub(super) const PIPELINE_COMMANDS: &str = "\
Pipeline commands (each has its own --help):
  run      Run a pipeline
  check    Check a pipeline file
  test     Run the tests of a pipeline file
  explain  Show what each step makes of one record
  status   Show the lag of each partition and what blocks it
  skip     Drop the record that blocks a running instance
  dlq      List, show, replay or drop dead letters
  cutover  Move consumer groups from the source topics to their copies
  migrate  Convert a StreamForge file
  schema   Print the JSON Schema of pipeline files";

/// The top-level commands by task, in the order of the help.
const TASKS: [(&str, &str); 6] = [
    (
        "to get started",
        "dev install console doctor context login logout whoami",
    ),
    (
        "for streams",
        "pub sub read stream commit state transaction pipeline",
    ),
    (
        "for jobs, caches and counters",
        "queue group schedule cache counter",
    ),
    (
        "for operators",
        "cluster broker shard controlplane history backup restore bench",
    ),
    (
        "for tenants and access",
        "tenant namespace quota rbac auth idp service-account credentials token keys session revoke audit",
    ),
    ("about felixctl", "completions version"),
];

/// Adds examples to each command's help, and hides the global options, which only `felixctl --help` lists.
#[must_use]
pub fn with_short_help(root: Command) -> Command {
    // Hide the global options by giving each command a hidden copy. clap does not add a global option to a command that
    // already has one of that name.
    let hidden: Vec<Arg> = root
        .get_arguments()
        .map(|arg| arg.clone().hide(true))
        .collect();
    let help = Arg::new("help")
        .short('h')
        .long("help")
        .help("Print help")
        .global(true)
        .display_order(999);
    let help = help.action(ArgAction::HelpShort);
    with_tasks(root).mut_subcommands(|command| {
        with_examples(command, "felixctl ")
            .args(&hidden)
            .disable_help_flag(true)
            .arg(&help)
    })
}

/// Lists the commands by task, and describes the options briefly.
fn with_tasks(root: Command) -> Command {
    let mut commands = String::new();
    for (task, names) in TASKS {
        commands += &format!("Commands {task}:\n");
        for command in names.split(' ').filter_map(|it| root.find_subcommand(it)) {
            let about = command.get_about().map(ToString::to_string);
            commands += &format!(
                "  {:<16} {}\n",
                command.get_name(),
                about.unwrap_or_default()
            );
        }
        commands.push('\n');
    }
    let template = format!(
        "{{about}}\n\n{{usage-heading}} {{usage}}\n\n{commands}Options (flag > environment > context):\n{{options}}{{after-help}}"
    );
    let help = Arg::new("help").short('h').long("help").help("Print help");
    root.help_template(template)
        .mut_args(|arg| arg.hide_short_help(false))
        .disable_help_flag(true)
        .arg(help.action(ArgAction::HelpShort))
}

fn with_examples(command: Command, parent: &str) -> Command {
    let path = format!("{parent}{} ", command.get_name());
    let command = command.mut_subcommands(|below| with_examples(below, &path));
    // `backup` has subcommands, and also runs without one.
    if command.has_subcommands() && command.get_positionals().next().is_none() {
        return command;
    }
    let own = command
        .get_after_help()
        .map(ToString::to_string)
        .unwrap_or_default();
    let examples = EXAMPLES
        .lines()
        .filter(|line| format!("{line} ").starts_with(&path));
    let examples: String = examples.map(|line| format!("  {line}\n")).collect();
    let text = if examples.is_empty() || own.contains("Examples:") {
        own
    } else {
        format!("Examples:\n{examples}\n{own}")
    };
    command.after_help(
        format!("{}\n\n{FOOTER}", text.trim_end())
            .trim_start()
            .to_owned(),
    )
}

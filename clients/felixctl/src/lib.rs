//! The Felix command line. It is a library, so that tests and other tools can run its commands.
//!
//! This crate has the commands, the output formats and the exit statuses. It also has the benchmarks
//! of `bench`, and `dev`, which runs a control plane and a broker in this process. Commands use only the public client
//! and the public HTTP routes. If a command needs more, extend the client.
//!
//! It makes no decisions about records, offsets or permissions. It shows a server's refusal unchanged, with an exit
//! status that scripts can rely on.
//!
//! Begin with [`cli`], which defines the arguments. [`run`] executes them through [`commands`]. [`output`] prints the
//! results, and [`exit`] defines the exit statuses.

pub mod api;
pub mod bench;
pub mod cli;
pub mod commands;
pub mod confirm;
pub mod contexts;
pub mod credentials;
pub mod dev;
pub mod exit;
mod logging;
pub mod output;
pub mod parse;
pub mod progress;
pub mod secret;
pub mod settings;
pub mod sign_in;
pub mod surroundings;
pub mod trust;

use std::ffi::OsString;
use std::io::Write as _;
use std::path::Path;
use std::pin::Pin;

use clap::FromArgMatches as _;
use clap::error::ErrorKind;
use felix_process::text;

use cli::Cli;
use exit::{Exit, Failure};
use surroundings::Surroundings;

/// Runs one command line and returns the exit status. Results go to standard output, and everything else to standard
/// error.
pub async fn run(args: Vec<OsString>, surroundings: Surroundings) -> Exit {
    run_boxed(args, surroundings).await
}

/// Boxes the future, so that it is compiled only in this crate. A plain `async fn` is compiled in every crate that
/// awaits it.
#[inline(never)]
fn run_boxed(
    args: Vec<OsString>,
    surroundings: Surroundings,
) -> Pin<Box<dyn Future<Output = Exit>>> {
    Box::pin(execute(args, surroundings))
}

async fn execute(args: Vec<OsString>, surroundings: Surroundings) -> Exit {
    let wants_json = args
        .iter()
        .any(|arg| arg == "--json" || arg == "json" || arg == "ndjson");
    let cli = match parse(args.clone()) {
        Ok(parsed) => parsed,
        Err(error) => return report_usage(&error, wants_json),
    };
    let no_color = surroundings.no_color;
    let shape = match (cli.global.json, cli.global.output) {
        (true, _) => output::Shape::Json,
        (false, shape) => shape.unwrap_or_default(),
    };
    let output = output::Output::to_stdout(shape, no_color);
    logging::start(&cli.command, cli.global.verbose);
    if !output.is_json() {
        logging::warn_of_unknown_variables(&cli.command);
    }
    let app = commands::App {
        global: cli.global,
        surroundings,
        output,
    };
    let is_repeatable = commands::is_repeatable(&cli.command);
    let mut outcome = app.run(cli.command).await;
    if app.expire_refused_token(&outcome).await
        && is_repeatable
        && let Ok(again) = parse(args)
    {
        outcome = app.run(again.command).await;
    }
    match outcome {
        Ok(()) => Exit::Ok,
        Err(failure) => {
            let failure = app.explain_expiry(failure);
            report_failure(&failure, output.is_json());
            failure.exit
        }
    }
}

/// Parses a command line.
///
/// # Errors
/// Returns clap's error. clap also returns `--help` and `--version` as errors.
pub fn parse(args: Vec<OsString>) -> Result<Cli, clap::Error> {
    let matches = match cli::command().try_get_matches_from(&args) {
        Ok(matches) => matches,
        Err(error) if error.kind() == ErrorKind::UnknownArgument => {
            // clap takes a PEM key for an option, and would quote it.
            if args
                .iter()
                .any(|it| it.as_encoded_bytes().starts_with(b"-----BEGIN"))
            {
                return Err(invalid_value(
                    "a file's name is needed, but a PEM file's contents were given",
                ));
            }
            return Err(cli::suggest_option(error, &cli::command(), &args));
        }
        // Build the help only after parsing fails, because a valid command line does not need it.
        Err(error) => {
            let with_help = cli::with_short_help(cli::command());
            return Err(with_help.try_get_matches_from(args).err().unwrap_or(error));
        }
    };
    check_file_options(&matches).map_err(|why| invalid_value(&why))?;
    Cli::from_arg_matches(&matches)
}

/// Refuses a secret in place of a file's name, in any option of the command or its subcommands.
fn check_file_options(matches: &clap::ArgMatches) -> Result<(), String> {
    for name in matches.ids().map(clap::Id::as_str) {
        let values = matches.try_get_raw(name).ok().flatten();
        for value in values.into_iter().flatten() {
            felix_process::check_file_setting(name, Path::new(value))?;
        }
    }
    matches
        .subcommand()
        .map_or(Ok(()), |(_, below)| check_file_options(below))
}

fn invalid_value(why: &str) -> clap::Error {
    clap::Error::raw(ErrorKind::InvalidValue, format!("{why}\n"))
}

fn report_usage(error: &clap::Error, json: bool) -> Exit {
    if !error.use_stderr() {
        // Ignore a closed pipe while printing `--help`.
        let _ = error.print();
        return Exit::Ok;
    }
    if json {
        let text = error.render().to_string();
        let first = text
            .lines()
            .next()
            .unwrap_or_default()
            .trim_start_matches("error: ");
        report_failure(&Failure::usage(first), true);
    } else {
        let _ = error.print();
    }
    Exit::Usage
}

fn report_failure(failure: &Failure, json: bool) {
    let text = if json {
        failure.for_machines()
    } else {
        failure.for_people()
    };
    // If standard error is closed, the exit status still reports the failure.
    let _ = writeln!(std::io::stderr(), "{text}");
}

/// Makes a property test try the same inputs in every run.
#[cfg(test)]
fn seeded() -> proptest::test_runner::Config {
    proptest::test_runner::Config {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        ..Default::default()
    }
}

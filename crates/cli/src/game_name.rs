//! Resolves the game of a command from a positional argument, `--game` or `GALOO_GAME`.
//!
//! A command flattens [`GameFlag`] if it has no positional game, and [`GameAnd`] if it has one. Both apply these rules:
//!
//! 1. A game on the command line takes precedence over `GALOO_GAME`.
//! 2. A positional game and a different `--game` are a usage error.
//! 3. If the command line has no game, the command's [`Policy`] decides.
//!
//! `GALOO_GAME` only supplies a game that is required, so it never changes a command line that is valid without it.
//! It is not declared with clap's `env`, which cannot make that distinction.

use std::{ffi::OsString, fmt, marker::PhantomData, ops::Deref};

use clap::{Arg, ArgMatches, Args, Command, Error, FromArgMatches, error::ErrorKind, value_parser};

const VARIABLE: &str = "GALOO_GAME";
const FLAG_ID: &str = "game";
const POSITIONAL_ID: &str = "positional_game";

/// The behaviour of a command whose command line has no game.
#[derive(Clone, Copy)]
pub enum Fallback {
    /// Use `GALOO_GAME`, and fail if it is unset or empty.
    Environment,
    /// Fail, even if `GALOO_GAME` is set.
    Reject,
    /// Run without a game.
    NoGame,
}

/// Chooses the [`Fallback`] of a command.
pub trait Policy {
    /// The help text of `--game`.
    const HELP: &'static str;

    /// Returns the fallback. Clap's derive removes each field from `matches` in declaration order, so a policy can only
    /// read arguments that are declared after the game.
    fn fallback(matches: &ArgMatches) -> Fallback;
}

/// The policy of most commands: the game is required and defaults to `GALOO_GAME`.
pub struct Required;

impl Policy for Required {
    const HELP: &'static str = "Game name [env: GALOO_GAME]";

    fn fallback(_: &ArgMatches) -> Fallback {
        Fallback::Environment
    }
}

/// The policy of commands that drop, erase, expire or roll back data: the game must be on the command line.
///
/// Otherwise `galoo game drop $GAME` with an unset shell variable would drop the game in `GALOO_GAME`.
pub struct Destructive;

impl Policy for Destructive {
    const HELP: &'static str = "Game name; this command is destructive, so it ignores GALOO_GAME";

    fn fallback(_: &ArgMatches) -> Fallback {
        Fallback::Reject
    }
}

/// The game of a command that has no positional game. It is empty if the policy allows the command to run without one.
pub struct GameFlag<P = Required> {
    name: String,
    policy: PhantomData<P>,
}

impl<P> GameFlag<P> {
    pub fn new(name: String) -> Self {
        Self { name, policy: PhantomData }
    }

    pub fn into_name(self) -> String {
        self.name
    }
}

impl<P> Deref for GameFlag<P> {
    type Target = str;

    fn deref(&self) -> &str {
        &self.name
    }
}

impl<P> fmt::Display for GameFlag<P> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.name)
    }
}

impl<P: Policy> Args for GameFlag<P> {
    fn augment_args(command: Command) -> Command {
        command.arg(Arg::new(FLAG_ID).long("game").value_name("GAME").help(P::HELP))
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<P: Policy> FromArgMatches for GameFlag<P> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let name = resolve::<P>(matches, None, &["pass --game GAME"])?;
        Ok(Self::new(name.unwrap_or_default()))
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// All positional arguments of a command: a game that may be omitted, followed by the operands `O`.
///
/// `O` derives [`Args`] and has only required positionals. The first value is the game if there is one more value than
/// `O` needs. Clap's `allow_missing_positional` cannot express this: it supports one operand only, and it skips the
/// game if a flag follows it, as in `galoo leaderboard top rpg --limit 3 weekly`.
pub struct GameAnd<O = (), P = Required> {
    /// The game, or `None` if the policy allows the command to run without one.
    name: Option<String>,
    operands: O,
    policy: PhantomData<P>,
}

impl<O, P> GameAnd<O, P> {
    pub fn has_game(&self) -> bool {
        self.name.is_some()
    }

    /// Returns the game, which is empty if the command runs without one.
    pub fn game(&self) -> &str {
        self.name.as_deref().unwrap_or_default()
    }

    pub fn operands(&self) -> &O {
        &self.operands
    }

    /// Returns the game and the operands.
    pub fn into_parts(self) -> (String, O) {
        (self.name.unwrap_or_default(), self.operands)
    }
}

impl<O: Args, P: Policy> Args for GameAnd<O, P> {
    fn augment_args(command: Command) -> Command {
        let game = Arg::new(POSITIONAL_ID).value_name("GAME").help("Game name; an alternative to --game");

        // Clap assigns values from the left, so it only collects them. They are validated once their roles are known.
        let mut command = command.arg(game.value_parser(value_parser!(OsString)));
        for operand in operand_parser::<O>().get_arguments() {
            debug_assert!(operand.is_positional() && operand.is_required_set(), "operands are required positionals");
            let help = operand.get_help().map(ToString::to_string).unwrap_or_default();
            let slot = operand.clone().required(false).value_parser(value_parser!(OsString));
            command = command.arg(slot.help(format!("{help} [required]")));
        }
        GameFlag::<P>::augment_args(command)
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<O: Args, P: Policy> FromArgMatches for GameAnd<O, P> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, Error> {
        let parser = operand_parser::<O>();
        let operand_ids: Vec<&str> = parser.get_arguments().map(|operand| operand.get_id().as_str()).collect();
        let syntax = syntax(&parser);

        let slots = std::iter::once(POSITIONAL_ID).chain(operand_ids.iter().copied());
        let mut values: Vec<OsString> = slots.filter_map(|id| matches.get_one::<OsString>(id).cloned()).collect();
        if values.len() < operand_ids.len() {
            return Err(usage_error(
                ErrorKind::MissingRequiredArgument,
                format!("too few arguments; expected {syntax}"),
            ));
        }

        let positional = if values.len() > operand_ids.len() { Some(utf8(values.remove(0), "GAME")?) } else { None };
        let name_it = format!("name it as an argument ({syntax})");
        let name = resolve::<P>(matches, positional, &[name_it.as_str(), "pass --game GAME"])?;

        // The separator keeps a value that starts with a hyphen from being parsed as a flag.
        values.insert(0, OsString::from("--"));
        let operands = O::from_arg_matches(&parser.try_get_matches_from(values)?)?;
        Ok(Self { name, operands, policy: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

/// Returns a parser for the operands alone.
fn operand_parser<O: Args>() -> Command {
    O::augment_args(Command::new("galoo")).no_binary_name(true)
}

/// Describes the positionals for an error message, such as `[GAME] NAME PLAYER`.
fn syntax(operand_parser: &Command) -> String {
    let operands = operand_parser.get_arguments().flat_map(|operand| operand.get_value_names().unwrap_or_default());
    operands.fold("[GAME]".to_owned(), |text, name| format!("{text} {name}"))
}

/// Applies the module's rules. `ways` lists how the command line can name the game, for the error if there is none.
fn resolve<P: Policy>(
    matches: &ArgMatches,
    positional: Option<String>,
    ways: &[&str],
) -> Result<Option<String>, Error> {
    match (positional, matches.get_one::<String>(FLAG_ID).cloned()) {
        (Some(positional), Some(flag)) if positional != flag => {
            let message = format!("the argument names the game {positional:?}, but --game names {flag:?}; remove one");
            return Err(usage_error(ErrorKind::ArgumentConflict, message));
        }
        (Some(name), _) | (None, Some(name)) => return Ok(Some(name)),
        (None, None) => {}
    }

    let fix = match P::fallback(matches) {
        Fallback::NoGame => return Ok(None),
        Fallback::Environment => match environment_game().filter(|name| !name.is_empty()) {
            Some(name) => return utf8(name, VARIABLE).map(Some),
            None => format!("{}, or set {VARIABLE}", ways.join(", ")),
        },
        Fallback::Reject => format!("{} (this command is destructive, so it ignores {VARIABLE})", ways.join(" or ")),
    };
    Err(usage_error(ErrorKind::MissingRequiredArgument, format!("a game is required: {fix}")))
}

#[cfg(not(test))]
fn environment_game() -> Option<OsString> {
    std::env::var_os(VARIABLE)
}

/// Tests run in parallel, so they cannot change the process's environment.
#[cfg(test)]
fn environment_game() -> Option<OsString> {
    tests::ENVIRONMENT_GAME.get().map(OsString::from)
}

fn utf8(game: OsString, source: &str) -> Result<String, Error> {
    game.into_string().map_err(|game| usage_error(ErrorKind::InvalidUtf8, format!("{source} is {game:?}, not UTF-8")))
}

/// Returns an error that exits with code 2. Clap adds no line break to a raw message.
fn usage_error(kind: ErrorKind, message: String) -> Error {
    Error::raw(kind, message + "\n")
}

#[cfg(test)]
mod tests;

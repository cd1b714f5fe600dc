//! Table tests of how command lines and `GALOO_GAME` resolve to a game.

use std::cell::Cell;

use clap::{Arg, Args, Command, Error, FromArgMatches, Subcommand, error::ErrorKind};

use super::{Destructive, GameAnd, GameFlag};

thread_local! {
    /// The value of `GALOO_GAME` that the parser sees on this thread.
    pub(super) static ENVIRONMENT_GAME: Cell<Option<&'static str>> = const { Cell::new(None) };
}

#[derive(Args)]
struct Operands {
    name: String,
    count: u64,
}

/// Parses the arguments `A` of a command that also has an unrelated `--limit`.
fn parse<A: Args>(line: &str, environment: Option<&'static str>) -> Result<A, Error> {
    ENVIRONMENT_GAME.set(environment);
    let command = A::augment_args(Command::new("galoo").no_binary_name(true)).arg(Arg::new("limit").long("limit"));
    A::from_arg_matches(&command.try_get_matches_from(line.split_whitespace())?)
}

/// Parses a real command line without running it.
fn parse_command(line: &str, environment: Option<&'static str>) -> Result<(), ErrorKind> {
    ENVIRONMENT_GAME.set(environment);
    let parser = <crate::Command as Subcommand>::augment_subcommands(Command::new("galoo").no_binary_name(true));
    let matches = parser.try_get_matches_from(line.split_whitespace()).map_err(|error| error.kind())?;
    crate::Command::from_arg_matches(&matches).map(drop).map_err(|error| error.kind())
}

#[test]
fn the_number_of_positionals_decides_whether_the_first_is_the_game() {
    for (line, environment, expected) in [
        ("rpg xp 3", None, "rpg xp 3"),
        ("rpg xp 3", Some("other"), "rpg xp 3"),
        ("rpg --limit 1 xp 3", Some("other"), "rpg xp 3"),
        ("rpg xp 3 --game rpg", None, "rpg xp 3"),
        ("--game rpg xp 3", None, "rpg xp 3"),
        ("xp --game rpg 3", Some("other"), "rpg xp 3"),
        ("--game rpg rpg 3", None, "rpg rpg 3"),
        ("xp 3", Some("rpg"), "rpg xp 3"),
        ("-- -xp 3", Some("rpg"), "rpg -xp 3"),
    ] {
        let (game, Operands { name, count }) = parse::<GameAnd<Operands>>(line, environment).expect(line).into_parts();
        assert_eq!(format!("{game} {name} {count}"), expected, "{line}");
    }
}

#[test]
fn the_flag_takes_precedence_over_the_environment() {
    for (line, environment) in [("--game rpg", None), ("--game rpg", Some("other")), ("", Some("rpg"))] {
        assert_eq!(parse::<GameFlag>(line, environment).expect(line).into_name(), "rpg");
        assert_eq!(parse::<GameAnd>(line, environment).expect(line).game(), "rpg");
    }
}

#[test]
fn usage_errors_explain_the_fix() {
    let three_ways = "name it as an argument ([GAME] NAME COUNT), pass --game GAME, or set GALOO_GAME";
    for (error, expected) in [
        (parse::<GameAnd<Operands>>("rpg xp 3 --game sc2", None).err(), r#"game "rpg", but --game names "sc2""#),
        (parse::<GameAnd<Operands>>("xp 3", None).err(), three_ways),
        (parse::<GameAnd<Operands>>("xp 3", Some("")).err(), three_ways),
        (parse::<GameAnd<Operands>>("xp", Some("rpg")).err(), "too few arguments; expected [GAME] NAME COUNT"),
        (parse::<GameAnd<Operands>>("rpg xp", Some("rpg")).err(), "invalid value 'xp' for '<COUNT>'"),
        (parse::<GameAnd<(), Destructive>>("", Some("rpg")).err(), "ignores GALOO_GAME"),
        (parse::<GameFlag>("", None).err(), "pass --game GAME, or set GALOO_GAME"),
        (parse::<GameFlag<Destructive>>("", Some("rpg")).err(), "ignores GALOO_GAME"),
    ] {
        let error = error.expect(expected);
        assert!(error.exit_code() == 2 && error.to_string().contains(expected), "{error}");
    }
}

#[test]
fn only_non_destructive_commands_take_a_required_game_from_the_environment() {
    // Each command is split where its positional game goes. Commands without one have no second part.
    let non_destructive = [
        ("game create", Some("")),
        ("game limit", Some("100")),
        ("entity-kind declare", Some("guilds --prefix guild:")),
        ("entity-kind list", Some("")),
        ("index declare", Some("names --column account:name")),
        ("index list", Some("")),
        ("index query", Some("names --equals Ann")),
        ("invariant set", Some("gold --cell wallet:gold --floor 0")),
        ("invariant list", Some("")),
        ("leaderboard create", Some("xp --cell stats:xp")),
        ("leaderboard list", Some("")),
        ("leaderboard top", Some("xp")),
        ("leaderboard rank", Some("xp ann")),
        ("leaderboard entries", Some("xp")),
        ("player history", Some("ann")),
        ("transact", Some("--put ann bag:gold 1")),
        ("key create", Some("--scope ingest")),
        ("append ann login", None),
        ("get ann", None),
        ("put ann bag:gold 1", None),
        ("scan", None),
        ("tail", None),
        ("export ann", None),
        ("import events.ndjson", None),
        ("sql", None),
        ("report daily.sql", None),
        ("job wait refund", None),
        ("checksum", None),
        ("compact", None),
        ("family set bag", None),
        ("family list", None),
        ("family track bag", None),
        ("watch", None),
        ("property declare gold int", None),
        ("property list", None),
        ("property index match_id", None),
        ("property indexes", None),
        ("rollup list", None),
        ("rollup verify hourly", None),
        ("rollup watch hourly", None),
        ("source create load --topic events", None),
        ("sink list", None),
        ("alert pause no_sales", None),
        ("schedule pause nightly", None),
    ];
    let destructive = [
        ("game drop", Some("")),
        ("game alter", Some("--retention 1d")),
        ("entity-kind drop", Some("guilds")),
        ("index drop", Some("names")),
        ("invariant drop", Some("gold")),
        ("leaderboard drop", Some("xp")),
        ("leaderboard remove", Some("xp ann")),
        ("player rollback", Some("ann --to 2026-03-01T00:00:00Z --dry-run")),
        ("forget ann", None),
        ("family drop bag", None),
        ("family untrack bag", None),
        ("property drop gold", None),
        ("source drop load", None),
        ("sink drop sales", None),
        ("alert drop no_sales", None),
        ("schedule drop nightly", None),
    ];

    let missing = Err(ErrorKind::MissingRequiredArgument);
    for (commands, with_environment) in [(&non_destructive[..], Ok(())), (&destructive[..], missing)] {
        for (command, rest) in commands {
            let line = format!("{command} {}", rest.unwrap_or_default());
            assert_eq!(parse_command(&line, None), missing, "{line}");
            assert_eq!(parse_command(&line, Some("rpg")), with_environment, "{line}");
            assert_eq!(parse_command(&format!("{line} --game rpg"), None), Ok(()), "{line}");

            let Some(rest) = rest else { continue };
            let line = format!("{command} rpg {rest}");
            assert_eq!(parse_command(&line, None), Ok(()), "{line}");
            assert_eq!(parse_command(&format!("{line} --game sc2"), None), Err(ErrorKind::ArgumentConflict), "{line}");
        }
    }
}

#[test]
fn commands_with_an_optional_game_need_none() {
    for line in [
        "key create --scope operator",
        "key list",
        "key list rpg",
        "key list --game rpg",
        "key revoke 5f0c",
        "key revoke rpg 5f0c",
        "key revoke 5f0c --game rpg",
        "import events.ndjson --dry-run",
    ] {
        assert_eq!(parse_command(line, None), Ok(()), "{line}");
    }
}

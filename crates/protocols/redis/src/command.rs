//! The entries of the command table: commands that read and write named keys.

use bytes::Bytes;

use crate::{
    limits::DATABASES,
    reply::{Error, Reply, integer, parse_integer},
    store::Context,
};

/// Evaluates a command. As in Redis, argument 0 is the command's name, and the arity has been checked.
///
/// A handler may run several times, on different snapshots, so it has no effects outside the context. If it fails, its
/// changes are undone. It may open keys that its [`Keys`] do not name. A run that is then discarded may have seen rows
/// that contradict each other.
pub(crate) type Handler = fn(&mut Context, &[Bytes]) -> Result<Reply, Error>;

/// The positions of a command's keys among its arguments.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Keys {
    /// Every `step`th argument from `first` to `last`. A negative `last` counts from the end: -1 is the last argument.
    Range { first: usize, last: isize, step: usize },
    /// The argument at `count_at` is a number of keys, which follow it. The arguments from 1 up to `count_at` are keys
    /// too: `count_at` is 1 for `ZUNION` and 2 for `ZUNIONSTORE`. The handler must reject an invalid number.
    Counted { count_at: usize },
    /// Like `Counted`, but the arguments before `count_at` are not keys, as in `EVAL`.
    After { count_at: usize },
    /// The keys that a function finds.
    Custom(fn(&[Bytes]) -> &[Bytes]),
}

impl Keys {
    /// No argument.
    pub const NONE: Self = Self::Range { first: 1, last: 0, step: 1 };
    /// Argument 1.
    pub const ONE: Self = Self::Range { first: 1, last: 1, step: 1 };
    /// Arguments 1 and 2.
    pub const TWO: Self = Self::Range { first: 1, last: 2, step: 1 };
    /// All arguments.
    pub const ALL: Self = Self::Range { first: 1, last: -1, step: 1 };

    /// Returns the keys among `args`.
    pub fn of(self, args: &[Bytes]) -> Vec<&Bytes> {
        match self {
            Self::Range { first, last, step } => {
                let last = if last < 0 { args.len().saturating_add_signed(last) } else { last.unsigned_abs() };
                args.iter().take(last + 1).skip(first).step_by(step).collect()
            }
            Self::Counted { count_at } => {
                args.iter().take(count_at).skip(1).chain(Self::After { count_at }.of(args)).collect()
            }
            Self::After { count_at } => {
                let count = args.get(count_at).and_then(|count| usize::try_from(parse_integer(count)?).ok());
                args.iter().skip(count_at + 1).take(count.unwrap_or(0)).collect()
            }
            Self::Custom(find) => find(args).iter().collect(),
        }
    }
}

/// A command that reads and writes named keys.
#[derive(Debug)]
pub(crate) struct Command {
    /// The name in lower case.
    pub name: &'static str,
    /// The number of arguments including the name, as in Redis: `-n` means at least `n`.
    pub arity: i32,
    /// The positions of the keys.
    pub keys: Keys,
    /// Whether the command may change data.
    pub is_write: bool,
    /// Whether the handler may return [`Reply::Blocked`].
    pub may_block: bool,
    /// Evaluates the command.
    pub run: Handler,
}

impl Command {
    /// Declares a command that never changes data.
    pub const fn read(name: &'static str, arity: i32, keys: Keys, run: Handler) -> Self {
        Self { name, arity, keys, is_write: false, may_block: false, run }
    }

    /// Declares a command that may change data.
    pub const fn write(name: &'static str, arity: i32, keys: Keys, run: Handler) -> Self {
        Self { name, arity, keys, is_write: true, may_block: false, run }
    }

    /// Declares that the handler may return [`Reply::Blocked`].
    pub const fn blocking(self) -> Self {
        Self { may_block: true, ..self }
    }
}

/// Returns whether an argument is the option `name`, ignoring case.
pub(crate) fn is(argument: &[u8], name: &str) -> bool {
    argument.eq_ignore_ascii_case(name.as_bytes())
}

/// Parses the index of a database.
pub(crate) fn database(index: &[u8]) -> Result<u8, Error> {
    let index = i32::try_from(integer(index)?)
        .map_err(|_| Error::fixed("ERR value is out of range, value must between -2147483648 and 2147483647"))?;
    let index = u8::try_from(index).ok().filter(|index| *index < DATABASES);
    index.ok_or(Error::fixed("ERR DB index is out of range"))
}

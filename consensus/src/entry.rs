//! The encoding of a log entry: a batch of commands that were proposed together.
//!
//! ```text
//! version u8 = 1 | (length u32 (little-endian) | command) ...
//! ```
//!
//! Concurrent proposals to a group are replicated, written and applied as one entry, so they share the per-entry
//! overhead. A new leader's first entry is empty and holds no command.

const VERSION: u8 = 1;
/// The size of the length prefix of each command.
const LENGTH_BYTES: usize = 4;

/// Builds an entry from commands.
#[derive(Debug, Default)]
pub(crate) struct EntryBuilder {
    bytes: Vec<u8>,
}

impl EntryBuilder {
    /// Appends a command.
    pub(crate) fn push(&mut self, command: &[u8]) {
        if self.bytes.is_empty() {
            self.bytes.push(VERSION);
        }
        let length = u32::try_from(command.len()).expect("callers limit commands to far less than 4 GiB");
        self.bytes.extend_from_slice(&length.to_le_bytes());
        self.bytes.extend_from_slice(command);
    }

    /// Returns the entry's current size in bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len()
    }

    pub(crate) fn finish(self) -> Vec<u8> {
        self.bytes
    }
}

/// Encodes commands as one entry.
pub fn pack<'c>(commands: impl IntoIterator<Item = &'c [u8]>) -> Vec<u8> {
    let mut entry = EntryBuilder::default();
    commands.into_iter().for_each(|command| entry.push(command));
    entry.finish()
}

/// Returns an entry's commands in order, or `None` if the entry is malformed or has an unknown version.
pub fn commands(entry: &[u8]) -> Option<Vec<&[u8]>> {
    let Some((version, mut rest)) = entry.split_first() else { return Some(Vec::new()) };
    if *version != VERSION {
        return None;
    }

    let mut commands = Vec::new();
    while !rest.is_empty() {
        let (length, tail) = rest.split_first_chunk::<LENGTH_BYTES>()?;
        let length = usize::try_from(u32::from_le_bytes(*length)).ok()?;
        let (command, tail) = tail.split_at_checked(length)?;
        commands.push(command);
        rest = tail;
    }
    Some(commands)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn commands_round_trip_unless_the_entry_is_truncated(
            all in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..20), 1..8),
        ) {
            let all: Vec<&[u8]> = all.iter().map(Vec::as_slice).collect();
            let mut packer = EntryBuilder::default();
            all.iter().for_each(|command| packer.push(command));
            let entry = packer.finish();
            prop_assert_eq!(commands(&entry), Some(all.clone()));
            for end in 1..entry.len() {
                prop_assert_ne!(commands(&entry[..end]), Some(all.clone()));
            }
        }
    }

    #[test]
    fn an_empty_entry_has_no_commands_and_an_invalid_one_is_rejected() {
        assert_eq!(commands(&[]), Some(vec![]));
        assert_eq!(commands(&[2, 0, 0, 0, 0]), None);
        assert_eq!(commands(&[VERSION, 9, 0, 0, 0, 1]), None, "longer than the entry");
    }
}

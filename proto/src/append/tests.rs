use proptest::{collection::vec, prelude::*};

use super::*;
use crate::command::{AppendEvents, AppendParts, Command, PropertyKinds, Seal, append_parts, command::Body};

fn small_or_any() -> impl Strategy<Value = u64> {
    prop_oneof![0u64..3, any::<u64>()]
}

fn part() -> impl Strategy<Value = append_parts::Part> {
    let event = (".{0,5}", small_or_any(), ".{0,3}", ".{0,150}", ".{0,2}").prop_map(
        |(player_id, time_ms, event_type, properties, event_id)| Event {
            player_id,
            event_time_ms: time_ms.cast_signed(),
            event_type,
            properties,
            event_id,
        },
    );
    (small_or_any(), small_or_any(), small_or_any(), vec(event, 0..4), vec(any::<u32>(), 0..3)).prop_map(
        |(shard, start, end, events, places)| append_parts::Part {
            shard,
            range: Some(command::TokenRange { start, end }),
            events,
            places,
        },
    )
}

fn parts() -> impl Strategy<Value = AppendParts> {
    let batch = (".{0,9}", small_or_any()).prop_map(|(producer_id, number)| BatchId {
        producer_id,
        number,
        ..Default::default()
    });
    let property = (".{0,4}", 0u32..300).prop_map(|(name, kinds)| PropertyKinds { name, kinds });
    (prop::option::of(batch), vec(property, 0..3), 0u32..3, vec(part(), 0..4))
        .prop_map(|(batch, properties, batch_events, parts)| AppendParts { batch, properties, batch_events, parts })
}

fn borrowed(all: &AppendParts, version: u32, hlc: u64) -> Append<'_> {
    let properties = all.properties.iter().map(|property| (property.name.as_str(), property.kinds)).collect();
    let (batch, batch_events) = (all.batch.clone(), all.batch_events);
    let mut append = Append { version, hlc: Hlc(hlc), batch, properties, batch_events, ..Append::default() };
    for append_parts::Part { shard, range, events, places } in &all.parts {
        let range = range.unwrap_or_default().into();
        append.push(ShardId(*shard), range, events.iter().map(EventRef::from), places.iter().copied());
    }
    append
}

proptest! {
    /// The generated messages own the format.
    #[test]
    fn its_bytes_are_those_of_the_messages(all in parts(), version in 0u32..200, hlc in small_or_any()) {
        let mut append = borrowed(&all, version, hlc);
        let command = |body| Command { version, hlc, body: Some(body) }.encode_to_vec();
        let of_parts = command(Body::AppendParts(all.clone()));
        prop_assert_eq!(Append::read(&of_parts), Ok(Some(append.clone())));
        let AppendParts { batch, properties, batch_events, parts } = all.clone();
        let listed = AppendParts { properties: properties.clone(), ..Default::default() };
        prop_assert_eq!(properties_bytes(&append.properties), listed.encoded_len());
        if let Ok([append_parts::Part { range, events, places, .. }]) = <[_; 1]>::try_from(parts) {
            let alone = command(Body::Append(AppendEvents { range, batch, events, properties, places, batch_events }));
            prop_assert_eq!(&append.encode(0), &alone);
            append.parts[0].shard = None;
            prop_assert_eq!(Append::read(&alone), Ok(Some(append)));
        } else {
            prop_assert_eq!(append.encode(0), of_parts);
        }
    }

    /// Whatever the generated code still reads of a damaged append is read alike, and nothing panics.
    #[test]
    fn damage_is_read_as_the_messages_read_it(all in parts(), at: prop::sample::Index, byte: u8) {
        let mut bytes = Command { version: 1, hlc: 2, body: Some(Body::AppendParts(all)) }.encode_to_vec();
        prop_assert_eq!(Append::read(&bytes[..bytes.len() - 1]), Err(Malformed));
        *at.get_mut(&mut bytes) = byte;
        let (read, decoded) = (Append::read(&bytes), Command::decode(bytes.as_slice()));
        // Of other bytes than it writes the generated code takes more: groups, and a message in two pieces.
        if let Ok(command) = decoded && command.encode_to_vec() == bytes && let Some(Body::AppendParts(all)) = &command.body {
            prop_assert_eq!(read, Ok(Some(borrowed(all, command.version, command.hlc))));
        }
    }
}

#[test]
fn another_command_is_no_append() {
    let seal = Command { version: 1, hlc: 2, body: Some(Body::Seal(Seal { chunk: 3 })) }.encode_to_vec();
    assert_eq!(Append::read(&seal), Ok(None));
}

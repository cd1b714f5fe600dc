//! The protobuf schema still has the released services, methods, messages, fields and enum values.
//!
//! Names count as well as numbers, because generated code and gRPC reflection expose them. The line format matches
//! `tools/release/proto_surface.py`.
//!
//! The changelog can list a break, and the services between nodes change without one. In both cases the number of a
//! removed or changed field must be reserved, so that no later release gives it another meaning.

use std::{collections::BTreeSet, ops::RangeInclusive};

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
    field_descriptor_proto::Label,
};

use super::{
    changelog::{BREAKS, removals},
    release::Release,
};

/// The packages that only nodes use.
const PEER_PACKAGES: [&str; 2] = ["galoo.peer.", "galoo.backup_peer."];

#[test]
fn released_protobuf_definitions_are_unchanged() {
    let descriptors = FileDescriptorSet::decode(galoo_proto::FILE_DESCRIPTORS).expect("valid descriptors");
    let mut schema = Schema::default();
    for file in &descriptors.file {
        file.service.iter().for_each(|service| schema.add_service(file.package(), service));
        file.message_type.iter().for_each(|message| schema.add_message(file.package(), message));
        file.enum_type.iter().for_each(|enumeration| schema.add_enum(file.package(), enumeration));
    }
    let release = Release::last();
    let mut lines = release.surface("proto");
    let freed = lines.iter().filter(|line| schema.has_freed_number(line));
    let mut regressions: Vec<String> = freed.map(|line| format!("the number must be reserved: {line}")).collect();

    let name = |line: &str| line.split(' ').nth(1).expect("a kind and a name").to_owned();
    let is_between_nodes = |line: &str| PEER_PACKAGES.iter().any(|package| name(line).starts_with(package));
    lines.retain(|line| !line.starts_with("reserved ") && !is_between_nodes(line));
    regressions.extend(BREAKS.unlisted(removals(&lines, name, &['.'], |line| schema.lines.contains(line))));
    release.assert_compatible(&regressions);
}

#[test]
fn a_released_number_is_unchanged_or_reserved() {
    let schema = Schema {
        lines: ["message p.M", "field p.M.a = 1 singular bool"].map(str::to_owned).into(),
        reserved: vec![("p.M".to_owned(), 2..=3)],
    };
    for line in
        ["field p.M.a = 1 singular bool", "field p.M.b = 2 singular bool", "reserved p.M = 3", "value p.E.A = 1"]
    {
        assert!(!schema.has_freed_number(line), "{line}");
    }
    for line in ["field p.M.b = 1 singular bool", "field p.M.b = 4 singular bool", "reserved p.M = 1"] {
        assert!(schema.has_freed_number(line), "{line}");
    }
}

/// A protobuf schema as one line per definition.
#[derive(Default)]
struct Schema {
    lines: BTreeSet<String>,
    /// The reserved numbers, each with the full name of its message or enum.
    reserved: Vec<(String, RangeInclusive<i32>)>,
}

impl Schema {
    /// Returns whether a released line has a number that its message or enum now neither keeps nor reserves.
    fn has_freed_number(&self, line: &str) -> bool {
        let words: Vec<&str> = line.split(' ').collect();
        let [kind, name, "=", number, ..] = words[..] else { return false };
        let scope = if kind == "reserved" { name } else { name.rsplit_once('.').expect("a full name").0 };
        let number: i32 = number.parse().expect("a number");

        let has_scope = ["message", "enum"].iter().any(|kind| self.lines.contains(&format!("{kind} {scope}")));
        let is_reserved = self.reserved.iter().any(|(owner, numbers)| owner == scope && numbers.contains(&number));
        has_scope && !is_reserved && !self.lines.contains(line)
    }

    fn add_service(&mut self, scope: &str, service: &ServiceDescriptorProto) {
        let name = format!("{scope}.{}", service.name());
        let payload = |is_stream: bool, type_name: &str| {
            format!("({}{})", if is_stream { "stream " } else { "" }, type_name.trim_start_matches('.'))
        };
        self.lines.insert(format!("service {name}"));
        for method in &service.method {
            let request = payload(method.client_streaming(), method.input_type());
            let response = payload(method.server_streaming(), method.output_type());
            self.lines.insert(format!("method {name}.{} {request} returns {response}", method.name()));
        }
    }

    fn add_message(&mut self, scope: &str, message: &DescriptorProto) {
        let name = format!("{scope}.{}", message.name());
        self.lines.insert(format!("message {name}"));
        for field in &message.field {
            let (number, label, kind) = (field.number(), label(message, field), type_name(field));
            self.lines.insert(format!("field {name}.{} = {number} {label} {kind}", field.name()));
        }
        // A message's range excludes its end, and an enum's includes it.
        self.reserved
            .extend(message.reserved_range.iter().map(|range| (name.clone(), range.start()..=range.end() - 1)));
        message.nested_type.iter().for_each(|nested| self.add_message(&name, nested));
        message.enum_type.iter().for_each(|nested| self.add_enum(&name, nested));
    }

    fn add_enum(&mut self, scope: &str, enumeration: &EnumDescriptorProto) {
        let name = format!("{scope}.{}", enumeration.name());
        self.lines.insert(format!("enum {name}"));
        for value in &enumeration.value {
            self.lines.insert(format!("value {name}.{} = {}", value.name(), value.number()));
        }
        self.reserved
            .extend(enumeration.reserved_range.iter().map(|range| (name.clone(), range.start()..=range.end())));
    }
}

fn label(message: &DescriptorProto, field: &FieldDescriptorProto) -> String {
    match field.oneof_index {
        // Descriptors represent an `optional` field as the only member of a synthetic oneof.
        _ if field.proto3_optional() => "optional".to_owned(),
        Some(index) => format!("oneof({})", message.oneof_decl[usize::try_from(index).expect("an index")].name()),
        None if field.label() == Label::Repeated => "repeated".to_owned(),
        None => "singular".to_owned(),
    }
}

/// Returns the full name of a message or enum type, or the keyword of a scalar type.
fn type_name(field: &FieldDescriptorProto) -> String {
    match &field.type_name {
        Some(name) => name.trim_start_matches('.').to_owned(),
        None => field.r#type().as_str_name().trim_start_matches("TYPE_").to_ascii_lowercase(),
    }
}

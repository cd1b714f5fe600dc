//! The protobuf schema still has the released services, methods, messages, fields and enum values.
//!
//! Names count as well as numbers, because generated code and gRPC reflection expose them. The line format matches
//! `tools/release/proto_surface.py`.

use std::collections::BTreeSet;

use prost::Message;
use prost_types::{
    DescriptorProto, EnumDescriptorProto, FieldDescriptorProto, FileDescriptorSet, ServiceDescriptorProto,
    field_descriptor_proto::Label,
};

use super::release::Release;

#[test]
fn released_protobuf_definitions_are_unchanged() {
    let descriptors = FileDescriptorSet::decode(galoo_proto::FILE_DESCRIPTORS).expect("valid descriptors");
    let mut schema = Schema::default();
    for file in &descriptors.file {
        file.service.iter().for_each(|service| schema.add_service(file.package(), service));
        file.message_type.iter().for_each(|message| schema.add_message(file.package(), message));
        file.enum_type.iter().for_each(|enumeration| schema.add_enum(file.package(), enumeration));
    }
    for release in Release::all() {
        let missing = release.surface("proto").into_iter().filter(|line| !schema.lines.contains(line));
        release.assert_compatible(&missing.map(|line| format!("removed or changed: {line}")).collect::<Vec<_>>());
    }
}

/// A protobuf schema as one line per definition.
#[derive(Default)]
struct Schema {
    lines: BTreeSet<String>,
}

impl Schema {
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
        message.nested_type.iter().for_each(|nested| self.add_message(&name, nested));
        message.enum_type.iter().for_each(|nested| self.add_enum(&name, nested));
    }

    fn add_enum(&mut self, scope: &str, enumeration: &EnumDescriptorProto) {
        let name = format!("{scope}.{}", enumeration.name());
        self.lines.insert(format!("enum {name}"));
        for value in &enumeration.value {
            self.lines.insert(format!("value {name}.{} = {}", value.name(), value.number()));
        }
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

//! Brings derived schemas into the form from which OpenAPI Generator writes working clients.

use schemars::{
    Schema, SchemaGenerator, generate::SchemaSettings, transform::RecursiveTransform, transform::Transform,
};
use serde_json::{Map, Value, json};

use super::reference;

/// The schemas of a document. A field that may be absent in a request may be required in a response.
pub(super) struct Generators {
    pub(super) requests: SchemaGenerator,
    pub(super) responses: SchemaGenerator,
}

impl Generators {
    pub(super) fn new() -> Self {
        let settings = SchemaSettings::draft2020_12().with(|all| all.definitions_path = "/components/schemas".into());
        Self { requests: settings.clone().for_deserialize().into(), responses: settings.for_serialize().into() }
    }

    /// Returns the named schemas.
    pub(super) fn finish(mut self) -> Map<String, Value> {
        let mut named = self.requests.take_definitions(false);
        named.values_mut().for_each(|schema| restrict_null(schema, true));
        for (name, mut schema) in self.responses.take_definitions(false) {
            restrict_null(&mut schema, false);
            assert!(named.get(&name).is_none_or(|request| *request == schema), "two schemas are named {name}");
            named.insert(name, schema);
        }
        named.values_mut().for_each(tidy);

        // A discriminator can only refer to named schemas.
        let mut alternatives = Map::new();
        for union in named.values_mut().filter(|schema| schema.get("discriminator").is_some()) {
            for alternative in union["oneOf"].as_array_mut().into_iter().flatten() {
                let name = alternative["title"].as_str().unwrap_or_default().to_owned();
                alternatives.insert(name.clone(), std::mem::replace(alternative, reference("schemas", &name)));
            }
        }
        named.extend(alternatives);
        named
    }
}

fn visit(schema: &mut Value, change: impl FnMut(&mut Schema)) {
    RecursiveTransform(change).transform(schema.try_into().expect("a schema is an object"));
}

/// Removes `null` from the required fields of a request, or from the optional fields of a response.
///
/// A response omits an optional field instead. One that can also be null is marked with `nullable`.
fn restrict_null(schema: &mut Value, is_request: bool) {
    visit(schema, |object| {
        let required = object.get("required").and_then(Value::as_array).cloned().unwrap_or_default();
        for (name, field) in object.get_mut("properties").and_then(Value::as_object_mut).into_iter().flatten() {
            let is_marked = field.as_object_mut().is_some_and(|members| members.remove("nullable").is_some());
            if required.contains(&name.as_str().into()) == is_request && !is_marked {
                *field = without_null(field.take());
            }
        }
    });
}

/// Returns the schema of a field that may not be null.
pub(super) fn without_null(mut schema: Value) -> Value {
    let Some(members) = schema.as_object_mut() else { return schema };
    // An optional reference is `anyOf` that reference and null.
    if let Some(Value::Array(choices)) = members.remove("anyOf") {
        members.extend(choices[0].as_object().cloned().unwrap_or_default());
    }
    if let Some(Value::Array(types)) = members.get_mut("type") {
        types.retain(|name| name != "null");
        if let [only] = types.as_slice() {
            members["type"] = only.clone();
        }
    }
    if let Some(Value::Array(constants)) = members.get_mut("enum") {
        constants.retain(|constant| !constant.is_null());
    }
    schema
}

/// Rewrites the keywords that are particular to Rust.
pub(super) fn tidy(schema: &mut Value) {
    visit(schema, |schema| {
        let Some(members) = schema.as_object_mut() else { return };
        members.retain(|key, value| key != "default" || !value.is_null());
        // This is the default, and makes some generators omit a type.
        members.retain(|key, value| key != "additionalProperties" || *value != true);
        if let Some(Value::String(text)) = members.get_mut("description") {
            *text = text.replace('\n', " ");
        }
        // Generators know only signed integers, and choose 32 bits for one without a format.
        if let Some(format) = members.get("format").and_then(Value::as_str).filter(|name| name.contains("int")) {
            if format == "uint32" {
                members.entry("maximum").or_insert(u32::MAX.into());
            }
            let is_small = members.get("maximum").and_then(Value::as_u64).is_some_and(|max| i32::try_from(max).is_ok());
            members["format"] = if is_small { "int32" } else { "int64" }.into();
        }
        // Any value includes null, and generators mishandle a union with it.
        if members.get("anyOf").is_some_and(|choices| choices[0] == reference("schemas", "Value")) {
            members.remove("anyOf");
            members.insert("$ref".to_owned(), reference("schemas", "Value")["$ref"].take());
        }
    });
}

/// Describes a struct whose valid combinations of fields are alternatives, such as the fields of each `op`.
///
/// The struct keeps the fields that some alternative requires, because the generator for Unreal merges the alternatives
/// into one class, which must be able to express each of them.
pub(crate) struct Union<'a> {
    flat: &'a mut Schema,
    /// The field whose constants select an alternative, or empty.
    key: &'static str,
    alternatives: Vec<Value>,
}

impl<'a> Union<'a> {
    pub(crate) fn of(flat: &'a mut Schema, key: &'static str) -> Self {
        Self { flat, key, alternatives: Vec::new() }
    }

    /// Adds an alternative: its title, its constants of the key, and its other required and optional fields.
    pub(crate) fn or(mut self, title: &str, constants: &[&str], required: &[&str], optional: &[&str]) -> Self {
        let required: Vec<&str> =
            [self.key].into_iter().filter(|key| !key.is_empty()).chain(required.to_vec()).collect();
        let mut fields = json!({});
        for name in required.iter().chain(optional) {
            let field = self.flat.as_value()["properties"].get(name).expect("the struct has the field").clone();
            fields[name] = if required.contains(name) { without_null(field) } else { field };
        }
        if !constants.is_empty() {
            fields[self.key]["enum"] = constants.into();
        }
        self.alternatives.push(json!({
            "title": title, "type": "object", "additionalProperties": false, "required": required, "properties": fields,
        }));
        self
    }

    /// Narrows the field `value` of the last alternative.
    pub(crate) fn with_value(mut self, schema: Value) -> Self {
        self.alternatives.last_mut().expect("there is an alternative")["properties"]["value"] = schema;
        self
    }

    /// Like [`Self::finish`], and lets a generated client choose an alternative by the key.
    pub(crate) fn discriminate(self) {
        let mut mapping = Map::new();
        for alternative in &self.alternatives {
            let target = reference("schemas", alternative["title"].as_str().unwrap_or_default())["$ref"].take();
            let constants = alternative["properties"][self.key]["enum"].as_array().into_iter().flatten();
            mapping.extend(constants.filter_map(|constant| Some((constant.as_str()?.to_owned(), target.clone()))));
        }
        self.flat.insert("discriminator".to_owned(), json!({"propertyName": self.key, "mapping": mapping}));
        self.finish();
    }

    pub(crate) fn finish(self) {
        let required: Vec<&Value> =
            self.alternatives.iter().filter_map(|each| each["required"].as_array()).flatten().collect();
        if let Some(Value::Object(fields)) = self.flat.get_mut("properties") {
            fields.retain(|name, _| required.iter().any(|field| *field == name));
        }
        self.flat.remove("additionalProperties");
        self.flat.insert("oneOf".to_owned(), self.alternatives.into());
    }
}

//! The description of one route.

use galoo_proto::limits::IDEMPOTENCY_KEY_BYTES_MAX;
use schemars::JsonSchema;
use serde_json::{Map, Value, json};

use super::{
    reference,
    schemas::{Generators, tidy, without_null},
};
use crate::{aws, error};

const JSON: &str = "application/json";

/// An OpenAPI operation that is being built.
pub(crate) struct Operation {
    spec: Value,
    parameters: Vec<Value>,
    /// The statuses of its shared error responses.
    failures: Vec<u16>,
    generators: Generators,
}

impl Operation {
    pub(super) fn new(tag: &str, generators: Generators) -> Self {
        Self { spec: json!({"tags": [tag]}), parameters: Vec::new(), failures: Vec::new(), generators }
    }

    /// Sets any member of the operation object.
    pub(crate) fn with(mut self, key: &str, value: impl Into<Value>) -> Self {
        self.spec[key] = value.into();
        self
    }

    /// Sets the name of the method in a generated client, and its summary.
    pub(crate) fn named(self, id: &str, summary: &str) -> Self {
        self.with("operationId", id).with("summary", summary)
    }

    pub(crate) fn about(self, description: &str) -> Self {
        self.with("description", description)
    }

    /// Marks a route that never needs credentials.
    pub(crate) fn public(self) -> Self {
        self.with("security", json!([]))
    }

    fn parameter(mut self, location: &str, name: &str, description: Value, mut schema: Value) -> Self {
        let mut parameter = json!({"name": name, "in": location, "description": description});
        if let Some(example) = schema.as_object_mut().and_then(|members| members.remove("example")) {
            parameter["example"] = example;
        }
        parameter["schema"] = schema;
        self.parameters.push(parameter);
        self
    }

    /// Adds a query parameter. `schema` may have an `example`.
    pub(crate) fn query(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter("query", name, description.into(), schema)
    }

    /// Adds a query parameter that may be repeated up to `count_max` times.
    pub(crate) fn repeated(self, name: &str, description: &str, count_max: usize, example: &[&str]) -> Self {
        let schema = json!({"type": "array", "items": {"type": "string"}, "maxItems": count_max, "example": example});
        self.query(name, &format!("{description} May be repeated."), schema)
    }

    /// Adds the query parameters that mean the same as the fields `names` of the body `T`.
    pub(crate) fn query_like<T: JsonSchema>(mut self, names: &[&str]) -> Self {
        let body = T::json_schema(&mut self.generators.requests).to_value();
        let fields = &body["oneOf"].get(0).unwrap_or(&body)["properties"];
        for name in names {
            let mut schema = without_null(fields[name].clone());
            tidy(&mut schema);
            let description = schema.as_object_mut().and_then(|members| members.remove("description"));
            self = self.parameter("query", name, description.expect("the field exists and has a doc comment"), schema);
        }
        self
    }

    pub(crate) fn header(self, name: &str, description: &str, schema: Value) -> Self {
        self.parameter("header", name, description.into(), schema)
    }

    /// Adds the header `Idempotency-Key`.
    pub(crate) fn idempotency_key(self) -> Self {
        let description = "A repeat within the key's window, 24 hours by default, changes nothing and returns the \
            first result, even if that was a 409.";
        let schema = json!({"type": "string", "pattern": format!("^[!-~]{{1,{IDEMPOTENCY_KEY_BYTES_MAX}}}$")});
        self.header("Idempotency-Key", description, schema).fails_with(&[422])
    }

    /// Adds the parameter `cursor` of a stream, and the header in which a browser repeats it.
    pub(crate) fn resumable(self, description: &str) -> Self {
        let header = "Like `cursor`, and takes precedence.";
        self.query("cursor", description, json!({"type": "string"})).header(
            "Last-Event-ID",
            header,
            json!({"type": "string"}),
        )
    }

    fn body(mut self, media_type: &str, schema: Value, examples: impl Iterator<Item = Value>) -> Self {
        let examples = (1..).zip(examples).map(|(number, value)| (format!("example{number}"), json!({"value": value})));
        self.spec["requestBody"]["required"] = true.into();
        self.spec["requestBody"]["content"][media_type] =
            json!({"schema": schema, "examples": Map::from_iter(examples)});
        self
    }

    /// Adds a JSON body. Each example may rely on the earlier ones.
    pub(crate) fn accepts<T: JsonSchema>(mut self, examples: &[&str]) -> Self {
        let schema = self.generators.requests.subschema_for::<T>().to_value();
        let examples = examples.iter().map(|text| serde_json::from_str(text).expect("an example is JSON"));
        self.body(JSON, schema, examples).fails_with(&[413, 415])
    }

    pub(crate) fn accepts_text(self, media_type: &str, example: &str) -> Self {
        self.body(media_type, json!({"type": "string"}), [example.into()].into_iter())
    }

    fn response(mut self, status: u16, description: &str, media_type: &str, media: Value) -> Self {
        let response = &mut self.spec["responses"][status.to_string()];
        (response["description"], response["content"][media_type]) = (description.into(), media);
        self
    }

    pub(crate) fn returns<T: JsonSchema>(mut self, description: &str) -> Self {
        let schema = self.generators.responses.subschema_for::<T>();
        self.response(200, description, JSON, json!({"schema": schema}))
    }

    pub(crate) fn returns_text(self, status: u16, media_type: &str, description: &str) -> Self {
        let is_binary = media_type.ends_with("+proto");
        let schema = if is_binary { json!({"type": "string", "format": "binary"}) } else { json!({"type": "string"}) };
        self.response(status, description, media_type, json!({"schema": schema}))
    }

    /// Adds a server-sent event of the type `name`, whose data is a `T`.
    pub(crate) fn streams<T: JsonSchema>(mut self, name: &str) -> Self {
        let description =
            "Server-sent events have the schema of each type's `data` in `x-messages`. `failed` ends them.";
        let mut media = self.spec["responses"]["200"]["content"]["text/event-stream"].take();
        media["schema"] = json!({"type": "string"});
        media["x-messages"][name] = self.generators.responses.subschema_for::<T>().to_value();
        self.response(200, description, "text/event-stream", media)
    }

    /// Adds error responses to those that every data route, or every route with a body, has.
    pub(crate) fn fails_with(mut self, statuses: &[u16]) -> Self {
        self.failures.extend(statuses);
        self
    }

    /// Marks a route that changes data, whose outcome may therefore be unknown.
    pub(crate) fn writes(self) -> Self {
        self.fails_with(&[504])
    }

    pub(super) fn finish(mut self, path: &str) -> (Value, Generators) {
        let is_aws = path.starts_with("/applications");
        if is_aws || path.starts_with("/v1/games/") {
            self.failures.extend([400, 401, 403, 404, 429, 500, 503]);
        }
        for status in self.failures {
            let name = if is_aws { aws::error_response_name(status) } else { error::response_name(status) };
            self.spec["responses"][status.to_string()] = reference("responses", name);
        }
        if !self.parameters.is_empty() {
            self.spec["parameters"] = self.parameters.into();
        }
        (self.spec, self.generators)
    }
}

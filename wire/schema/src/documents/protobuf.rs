//! A hand-written encoder for the subset of gnostic's OpenAPIv2.proto that the documents use.
//!
//! Each function converts the JSON form of one message to protobuf. The numbers are the field numbers of
//! github.com/google/gnostic openapiv2/OpenAPIv2.proto. That format stores extensions as YAML strings; they are written
//! as JSON, which is valid YAML.

use kactor_json::Value;

/// An encoded message.
#[derive(Default)]
pub(super) struct ProtoMessage(Vec<u8>);

impl ProtoMessage {
    fn varint(&mut self, mut value: u64) {
        while value >= 0x80 {
            self.0.push(value.to_le_bytes()[0] | 0x80);
            value >>= 7;
        }
        self.0.push(value.to_le_bytes()[0]);
    }

    fn bytes(&mut self, field: u32, bytes: &[u8]) {
        self.varint(u64::from(field) << 3 | 2);
        self.varint(bytes.len() as u64);
        self.0.extend_from_slice(bytes);
    }

    fn message(&mut self, field: u32, message: ProtoMessage) {
        self.bytes(field, &message.0);
    }

    fn string(&mut self, field: u32, value: &Value) {
        if let Some(text) = value.as_str().filter(|text| !text.is_empty()) {
            self.bytes(field, text.as_bytes());
        }
    }

    fn strings(&mut self, field: u32, value: &Value) {
        for text in value.as_array().into_iter().flatten().filter_map(Value::as_str) {
            self.bytes(field, text.as_bytes());
        }
    }

    fn boolean(&mut self, field: u32, value: &Value) {
        if value.as_bool() == Some(true) {
            self.varint(u64::from(field) << 3);
            self.varint(1);
        }
    }

    /// Adds a name-value pair: the name is field 1 and the message is field 2.
    pub fn named(&mut self, field: u32, name: &str, value: ProtoMessage) {
        let mut pair = ProtoMessage::default();
        pair.bytes(1, name.as_bytes());
        pair.message(2, value);
        self.message(field, pair);
    }

    /// Wraps a message as one variant of a `oneof`.
    fn oneof(field: u32, message: ProtoMessage) -> ProtoMessage {
        let mut outer = ProtoMessage::default();
        outer.message(field, message);
        outer
    }

    fn any(value: &Value) -> ProtoMessage {
        let mut any = ProtoMessage::default();
        any.bytes(2, value.to_string().as_bytes());
        any
    }

    fn extensions(&mut self, field: u32, value: &Value) {
        for (name, value) in value.as_object().into_iter().flatten() {
            if name.starts_with("x-") {
                self.named(field, name, ProtoMessage::any(value));
            }
        }
    }

    pub fn document(
        info: &Value,
        paths: ProtoMessage,
        definitions: ProtoMessage,
        security_definitions: &Value,
    ) -> Vec<u8> {
        let mut document = ProtoMessage::default();
        document.bytes(1, b"2.0");
        let mut encoded = ProtoMessage::default();
        encoded.string(1, &info["title"]);
        encoded.string(2, &info["version"]);
        document.message(2, encoded);
        document.message(8, paths);
        document.message(9, definitions);
        let (mut security, mut schemes) = (ProtoMessage::default(), ProtoMessage::default());
        for (name, scheme) in security_definitions.as_object().into_iter().flatten() {
            security.named(1, name, ProtoMessage::default());
            schemes.named(1, name, ProtoMessage::oneof(2, ProtoMessage::api_key(scheme)));
        }
        document.message(12, security);
        document.message(13, schemes);
        document.0
    }

    fn api_key(scheme: &Value) -> ProtoMessage {
        let mut message = ProtoMessage::default();
        for (field, name) in [(1, "type"), (2, "name"), (3, "in"), (4, "description")] {
            message.string(field, &scheme[name]);
        }
        message
    }

    pub fn path_item(item: &Value) -> ProtoMessage {
        let mut message = ProtoMessage::default();
        let methods = ["get", "put", "post", "delete", "options", "head", "patch"];
        for (field, method) in (2..).zip(methods) {
            if let Some(operation) = item.get(method) {
                message.message(field, ProtoMessage::operation(operation));
            }
        }
        for parameter in item["parameters"].as_array().into_iter().flatten() {
            message.message(9, ProtoMessage::parameter(parameter));
        }
        message
    }

    fn operation(operation: &Value) -> ProtoMessage {
        let mut message = ProtoMessage::default();
        message.strings(1, &operation["tags"]);
        message.string(3, &operation["description"]);
        message.string(5, &operation["operationId"]);
        message.strings(6, &operation["produces"]);
        message.strings(7, &operation["consumes"]);
        for parameter in operation["parameters"].as_array().into_iter().flatten() {
            message.message(8, ProtoMessage::parameter(parameter));
        }
        let mut responses = ProtoMessage::default();
        for (code, response) in operation["responses"].as_object().into_iter().flatten() {
            let mut encoded = ProtoMessage::default();
            encoded.string(1, &response["description"]);
            if let Some(schema) = response.get("schema") {
                encoded.message(2, ProtoMessage::oneof(1, ProtoMessage::schema(schema)));
            }
            responses.named(1, code, ProtoMessage::oneof(1, encoded));
        }
        message.message(9, responses);
        message.strings(10, &operation["schemes"]);
        message.extensions(13, operation);
        message
    }

    /// A `ParametersItem`.
    fn parameter(parameter: &Value) -> ProtoMessage {
        let mut message = ProtoMessage::default();
        let location = parameter["in"].as_str().unwrap_or_default();
        if location == "body" {
            message.string(2, &parameter["name"]);
            message.string(3, &parameter["in"]);
            message.boolean(4, &parameter["required"]);
            message.message(5, ProtoMessage::schema(&parameter["schema"]));
            return ProtoMessage::oneof(1, ProtoMessage::oneof(1, message));
        }
        // Query and path parameters start with the same fields. A query parameter then has `allow_empty_value`, which
        // shifts its later field numbers by one.
        let (variant, field_offset) = if location == "path" { (4, 0) } else { (3, 1) };
        message.boolean(1, &parameter["required"]);
        message.string(2, &parameter["in"]);
        message.string(3, &parameter["description"]);
        message.string(4, &parameter["name"]);
        message.string(5 + field_offset, &parameter["type"]);
        message.boolean(19 + field_offset, &parameter["uniqueItems"]);
        ProtoMessage::oneof(1, ProtoMessage::oneof(2, ProtoMessage::oneof(variant, message)))
    }

    pub fn schema(schema: &Value) -> ProtoMessage {
        let mut message = ProtoMessage::default();
        message.string(1, &schema["$ref"]);
        message.string(2, &schema["format"]);
        message.string(4, &schema["description"]);
        message.strings(19, &schema["required"]);
        for allowed in schema["enum"].as_array().into_iter().flatten() {
            message.message(20, ProtoMessage::any(allowed));
        }
        if let Some(additional) = schema.get("additionalProperties") {
            message.message(21, ProtoMessage::oneof(1, ProtoMessage::schema(additional)));
        }
        if let Some(name) = schema["type"].as_str() {
            let mut type_item = ProtoMessage::default();
            type_item.bytes(1, name.as_bytes());
            message.message(22, type_item);
        }
        if let Some(items) = schema.get("items") {
            message.message(23, ProtoMessage::oneof(1, ProtoMessage::schema(items)));
        }
        if let Some(properties) = schema["properties"].as_object() {
            let mut encoded = ProtoMessage::default();
            for (name, property) in properties {
                encoded.named(1, name, ProtoMessage::schema(property));
            }
            message.message(25, encoded);
        }
        message.extensions(31, schema);
        message
    }
}

//! Decodes protobuf to the JSON that `kubectl get -o json` shows, using the type table.

use super::error::ObjectDecodeError;
use super::type_table::{Field, FieldShape, MessageType, TypeModifier, TypeTable};
use crate::stored::custom_json::decode_special;
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use etcd_file::protobuf_wire::{WireValue, all_fields, varint};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Number, Value};

/// Deeper than any Kubernetes type.
const MAX_DEPTH: usize = 64;

/// A field that is missing from the type table, written by a newer Kubernetes version.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UnknownProtobufField {
    /// The path of the enclosing message, such as `spec.template.spec`.
    pub within: String,
    pub number: u64,
    /// The raw protobuf content in base64, or a numeric value in decimal.
    pub content: String,
}

pub(super) struct Decoder<'t> {
    pub(super) types: &'t TypeTable<'t>,
    pub(super) unknown: Vec<UnknownProtobufField>,
    /// The names of the enclosing fields.
    path: Vec<String>,
}

type Object = Map<String, Value>;

impl<'t> Decoder<'t> {
    pub(super) fn new(types: &'t TypeTable<'t>) -> Self {
        Decoder {
            types,
            unknown: Vec::new(),
            path: Vec::new(),
        }
    }

    pub(super) fn message(
        &mut self,
        schema: &'t MessageType<'t>,
        bytes: &[u8],
        out: &mut Object,
    ) -> Result<(), ObjectDecodeError> {
        if self.path.len() > MAX_DEPTH {
            return Err(ObjectDecodeError::Corrupt(format!(
                "nested more than {MAX_DEPTH} levels deep"
            )));
        }
        let mut contents: Vec<Vec<WireValue<'_>>> = vec![Vec::new(); schema.fields.len()];
        for parsed in all_fields(bytes) {
            let (number, content) = parsed?;
            let index = schema
                .fields
                .iter()
                .position(|field| field.number == number);
            match index.and_then(|index| contents.get_mut(index)) {
                Some(contents) => contents.push(content),
                None => self.add_unknown(number, content),
            }
        }
        for (field, contents) in schema.fields.iter().zip(contents) {
            match field.name {
                None => {
                    let is_pointer = field.shape.split_modifier().is_some();
                    if let Some(inner) = self.resolve_type(field.shape, schema)
                        && !(is_pointer && contents.is_empty())
                    {
                        self.message(inner, &concat_parts(&contents), out)?;
                    }
                }
                Some(name) => {
                    self.path.push(name.into());
                    let value = self.field(field, schema, &contents)?;
                    self.path.pop();
                    if let Some(value) = value {
                        out.insert(name.into(), value);
                    }
                }
            }
        }
        Ok(())
    }

    pub(super) fn add_unknown(&mut self, number: u64, content: WireValue<'_>) {
        self.unknown.push(UnknownProtobufField {
            within: self.path.join("."),
            number,
            content: match content {
                WireValue::Number(number) | WireValue::Fixed(number) => number.to_string(),
                WireValue::Bytes(bytes) => BASE64_STANDARD.encode(bytes),
            },
        });
    }

    /// Resolves the type inside a shape's pointers, lists and maps.
    fn resolve_type(
        &self,
        mut shape: FieldShape<'t>,
        within: &MessageType<'t>,
    ) -> Option<&'t MessageType<'t>> {
        while let Some((_, inner)) = shape.split_modifier() {
            shape = inner;
        }
        self.types.resolve(shape.0, within)
    }

    /// Returns `None` if the field is omitted from the JSON.
    fn field(
        &mut self,
        field: &Field<'t>,
        parent: &'t MessageType<'t>,
        contents: &[WireValue<'_>],
    ) -> Result<Option<Value>, ObjectDecodeError> {
        let Some((modifier, inner)) = field.shape.split_modifier() else {
            let is_zero = |value: &Value| match value {
                Value::String(text) => text.is_empty(),
                Value::Number(number) => number.as_f64() == Some(0.0),
                Value::Bool(is_set) => !is_set,
                Value::Null => true,
                _ => false,
            };
            // Go's `omitempty` does not apply to structs.
            let is_struct = field
                .shape
                .0
                .contains(|char: char| char.is_ascii_uppercase());
            let is_set = !contents.is_empty();
            let value = match (field.shape.0, is_set) {
                ("bytes", false) => Value::Null,
                _ => self.value(field.shape, parent, contents)?,
            };
            let is_omitted = if is_struct {
                field.omits_zero && concat_parts(contents).is_empty()
            } else {
                field.omits_empty && is_zero(&value)
            };
            return Ok((!is_omitted).then_some(value));
        };
        if contents.is_empty() {
            return Ok((!field.omits_empty).then_some(Value::Null));
        }
        let value = match modifier {
            TypeModifier::Pointer => self.value(inner, parent, contents)?,
            TypeModifier::List => {
                let mut items = Vec::new();
                for content in contents {
                    self.add_to_list(inner, parent, *content, &mut items)?;
                }
                items.into()
            }
            TypeModifier::ListInMessage => {
                self.list_in_message(inner, parent, &concat_parts(contents))?
            }
            TypeModifier::Map => self.map(inner, parent, contents)?.into(),
        };
        Ok(Some(value))
    }

    fn add_to_list(
        &mut self,
        shape: FieldShape<'t>,
        parent: &'t MessageType<'t>,
        content: WireValue<'_>,
        items: &mut Vec<Value>,
    ) -> Result<(), ObjectDecodeError> {
        if let ("int", WireValue::Bytes(mut packed)) = (shape.0, content) {
            while !packed.is_empty() {
                let (number, rest) =
                    varint(packed).ok_or_else(|| ObjectDecodeError::corrupt("truncated number"))?;
                items.push(number.cast_signed().into());
                packed = rest;
            }
            return Ok(());
        }
        self.path.push(items.len().to_string());
        let value = self.value(shape, parent, &[content])?;
        self.path.pop();
        items.push(value);
        Ok(())
    }

    fn list_in_message(
        &mut self,
        shape: FieldShape<'t>,
        parent: &'t MessageType<'t>,
        message: &[u8],
    ) -> Result<Value, ObjectDecodeError> {
        let mut items = Vec::new();
        for parsed in all_fields(message) {
            let (number, content) = parsed?;
            match number {
                1 => self.add_to_list(shape, parent, content, &mut items)?,
                _ => self.add_unknown(number, content),
            }
        }
        Ok(items.into())
    }

    fn map(
        &mut self,
        shape: FieldShape<'t>,
        parent: &'t MessageType<'t>,
        entries: &[WireValue<'_>],
    ) -> Result<Object, ObjectDecodeError> {
        let mut object = Map::new();
        for entry in entries {
            let WireValue::Bytes(entry) = *entry else {
                return Err(ObjectDecodeError::corrupt("a map entry has the wrong type"));
            };
            let (mut key, mut value) = (String::new(), Vec::new());
            for parsed in all_fields(entry) {
                let (number, content) = parsed?;
                match (number, content) {
                    (1, WireValue::Bytes(name)) => key = String::from_utf8_lossy(name).into_owned(),
                    (2, content) => value.push(content),
                    _ => self.add_unknown(number, content),
                }
            }
            self.path.push(key.clone());
            let value = match shape.split_modifier() {
                None => self.value(shape, parent, &value)?,
                Some((TypeModifier::ListInMessage, inner)) => {
                    self.list_in_message(inner, parent, &concat_parts(&value))?
                }
                Some(_) => {
                    return Err(ObjectDecodeError::corrupt("unexpected map value type"));
                }
            };
            self.path.pop();
            object.insert(key, value);
        }
        Ok(object)
    }

    /// Decodes a scalar or a message. Empty `contents` yield the zero value.
    fn value(
        &mut self,
        shape: FieldShape<'t>,
        parent: &'t MessageType<'t>,
        contents: &[WireValue<'_>],
    ) -> Result<Value, ObjectDecodeError> {
        let number = match contents.last() {
            Some(WireValue::Number(number) | WireValue::Fixed(number)) => *number,
            _ => 0,
        };
        let bytes = match contents.last() {
            Some(WireValue::Bytes(bytes)) => *bytes,
            _ => &[],
        };
        Ok(match shape.0 {
            "string" => String::from_utf8_lossy(bytes).into(),
            "int" => number.cast_signed().into(),
            "bool" => (number != 0).into(),
            "double" => Number::from_f64(f64::from_bits(number)).into(),
            "bytes" => BASE64_STANDARD.encode(bytes).into(),
            name => match decode_special(name, bytes) {
                Some(value) => value?,
                None => {
                    let inner = self
                        .types
                        .resolve(name, parent)
                        .ok_or_else(|| ObjectDecodeError::corrupt("missing type definition"))?;
                    let mut object = Map::new();
                    self.message(inner, &concat_parts(contents), &mut object)?;
                    object.into()
                }
            },
        })
    }
}

/// Concatenates the parts of a message, which is how protobuf merges them.
fn concat_parts(contents: &[WireValue<'_>]) -> Vec<u8> {
    let parts = contents.iter().filter_map(|content| match content {
        WireValue::Bytes(bytes) => Some(*bytes),
        _ => None,
    });
    parts.collect::<Vec<_>>().concat()
}

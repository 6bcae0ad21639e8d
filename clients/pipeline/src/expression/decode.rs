//! Converts JSON text to CEL values.
//!
//! `serde_json` rounds long numbers, so the decoder reads each number's digits from the original text instead.

use std::collections::HashMap;
use std::fmt;

use cel::Value;
use serde::de::{DeserializeSeed, Deserializer, MapAccess, SeqAccess, Visitor};

use super::json::not_json;
use super::number;
use crate::failure::Outcome;

/// Decodes one JSON text. To find each number's digits, it keeps the text that follows the last number that the parser
/// reported.
struct Decoder<'a> {
    rest: &'a str,
}

pub(super) fn parse(text: &str) -> Outcome<Value> {
    let mut parser = serde_json::Deserializer::from_str(text);
    let mut decoder = Decoder { rest: text };
    (&mut decoder)
        .deserialize(&mut parser)
        .and_then(|value| parser.end().map(|()| value))
        .map_err(|error| not_json(&error))
}

impl Decoder<'_> {
    /// Reads the next number from the text. The parser has already validated the text up to the end of that number.
    fn next_number(&mut self) -> Value {
        let mut is_quoted = false;
        let mut is_escaped = false;
        let start = self.rest.bytes().position(|byte| {
            is_quoted ^= byte == b'"' && !is_escaped;
            is_escaped = byte == b'\\' && !is_escaped;
            !is_quoted && matches!(byte, b'-' | b'0'..=b'9')
        });
        let (_, from) = self.rest.split_at(start.unwrap_or(self.rest.len()));
        let end = from.find(|c| !matches!(c, '0'..='9' | '-' | '+' | '.' | 'e' | 'E'));
        let (text, rest) = from.split_at(end.unwrap_or(from.len()));
        self.rest = rest;
        number::read(text)
    }
}

impl<'de> DeserializeSeed<'de> for &mut Decoder<'_> {
    type Value = Value;

    fn deserialize<D: Deserializer<'de>>(self, parser: D) -> Result<Value, D::Error> {
        parser.deserialize_any(self)
    }
}

impl<'de> Visitor<'de> for &mut Decoder<'_> {
    type Value = Value;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("JSON")
    }

    fn visit_unit<E>(self) -> Result<Value, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, value: bool) -> Result<Value, E> {
        Ok(Value::Bool(value))
    }

    fn visit_i64<E>(self, _: i64) -> Result<Value, E> {
        Ok(self.next_number())
    }

    fn visit_u64<E>(self, _: u64) -> Result<Value, E> {
        Ok(self.next_number())
    }

    fn visit_f64<E>(self, _: f64) -> Result<Value, E> {
        Ok(self.next_number())
    }

    fn visit_str<E>(self, text: &str) -> Result<Value, E> {
        Ok(text.into())
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut list: A) -> Result<Value, A::Error> {
        let mut items: Vec<Value> = Vec::new();
        while let Some(item) = list.next_element_seed(&mut *self)? {
            items.push(item);
        }
        Ok(items.into())
    }

    fn visit_map<A: MapAccess<'de>>(self, mut object: A) -> Result<Value, A::Error> {
        let mut fields: HashMap<String, Value> = HashMap::new();
        while let Some(name) = object.next_key()? {
            fields.insert(name, object.next_value_seed(&mut *self)?);
        }
        Ok(fields.into())
    }
}

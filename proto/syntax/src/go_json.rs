//! A deserializer over parsed JSON that matches object keys to struct fields as Go's `encoding/json` does.
//!
//! A key selects the field of exactly that name, or else the first field that differs only in ASCII case. The keys of
//! maps, such as labels, and all values keep their case. If several keys select one field, objects are merged and any
//! other value replaces the earlier one.
//!
//! Keys are rewritten in the document itself, so error paths use the fields' own spelling and can be looked up in it.
//! The code that matches keys and tracks the path is not generic: only thin dispatch is compiled for each type.
//!
//! `#[serde(flatten)]` hides a struct's field names from every deserializer, so such a struct and everything flattened
//! into it match exactly. Request types use an [`EMBEDDED`] field instead.

use serde::Deserialize;
use serde::de::value::StrDeserializer;
use serde::de::{DeserializeOwned, DeserializeSeed, Deserializer, Error as _, MapAccess, SeqAccess, Visitor};
use serde_json::{Error, Map, Value};

use crate::human::counted;

/// A struct field with this name receives all keys that select no other field, like an embedded struct in Go.
pub const EMBEDDED: &str = "*";

/// How keys are compared with field names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyCase {
    Ignored,
    Exact,
}

/// A step from an object or an array to one of its values.
#[derive(Debug, PartialEq, Eq)]
pub enum Segment<Key = String> {
    Key(Key),
    Index(usize),
}

/// A value of a document that could not be decoded.
#[derive(Debug)]
pub struct ValueError {
    /// Empty for the whole document.
    pub path: Vec<Segment>,
    pub source: Error,
}

/// Decodes a document, whose keys it may rewrite.
pub fn decode<T: DeserializeOwned>(value: &mut Value, case: KeyCase) -> Result<T, ValueError> {
    let mut cursor = Cursor { case, path: Vec::new() };
    T::deserialize(Reader {
        value,
        cursor: &mut cursor,
    })
    .map_err(|source| cursor.locate(source))
}

/// Decodes the reply of a registry or a plugin. These are usually tested only against Go's decoder, so this is as
/// lenient as Go: it ignores the case of keys, reads just the first value, takes `null` for a missing field, and
/// replaces invalid UTF-8.
pub fn decode_reply<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, Error> {
    let text = String::from_utf8_lossy(bytes);
    let first = Option::<Value>::deserialize(&mut serde_json::Deserializer::from_str(&text))?;
    let mut value = first.unwrap_or_else(|| Map::new().into());
    remove_nulls(&mut value);
    decode(&mut value, KeyCase::Ignored).map_err(|error| error.source)
}

/// Removes the members that are `null` from all objects, because Go takes them for absent. Arrays keep theirs.
pub fn remove_nulls(value: &mut Value) {
    match value {
        Value::Array(items) => {
            for item in items {
                remove_nulls(item);
            }
        }
        Value::Object(members) => {
            members.retain(|_, member| !member.is_null());
            for member in members.values_mut() {
                remove_nulls(member);
            }
        }
        _ => {}
    }
}

/// Renames each key to the field that it selects.
fn match_keys(members: &mut Map<String, Value>, fields: &[&str]) {
    let embeds = fields.contains(&EMBEDDED);
    if !embeds && members.keys().all(|key| fields.contains(&key.as_str())) {
        return;
    }
    let mut unmatched = Map::new();
    for (key, value) in std::mem::take(members) {
        let exact = fields.iter().find(|field| **field == key);
        match exact.or_else(|| fields.iter().find(|field| field.eq_ignore_ascii_case(&key))) {
            Some(field) => merge(members, (*field).to_owned(), value),
            None => merge(&mut unmatched, key, value),
        }
    }
    if embeds {
        merge(members, EMBEDDED.to_owned(), Value::Object(unmatched));
    } else {
        members.extend(unmatched);
    }
}

/// Inserts a member. If the key exists and both values are objects, they are merged. Otherwise the new value wins.
fn merge(members: &mut Map<String, Value>, key: String, value: Value) {
    match (members.entry(key).or_insert(Value::Null), value) {
        (Value::Object(earlier), Value::Object(later)) => {
            for (key, value) in later {
                merge(earlier, key, value);
            }
        }
        (earlier, later) => *earlier = later,
    }
}

/// What all readers of a document share.
struct Cursor<'de> {
    case: KeyCase,
    /// Leads to the value that is being read. After an error, that is the value that caused it.
    path: Vec<Segment<&'de str>>,
}

impl Cursor<'_> {
    fn locate(&self, source: Error) -> ValueError {
        let path = self.path.iter().map(|segment| match *segment {
            Segment::Key(key) => Segment::Key(key.to_owned()),
            Segment::Index(index) => Segment::Index(index),
        });
        ValueError {
            path: path.collect(),
            source,
        }
    }
}

/// Reads one value.
struct Reader<'de, 'c> {
    value: &'de mut Value,
    cursor: &'c mut Cursor<'de>,
}

impl<'de> Reader<'de, '_> {
    /// The value as serde_json's own deserializer, for types that contain no struct.
    fn plain(self) -> &'de Value {
        self.value
    }
}

/// Reads the members of an object.
struct Members<'de, 'c> {
    rest: serde_json::map::IterMut<'de>,
    /// The value of the key that was read last.
    value: Option<&'de mut Value>,
    cursor: &'c mut Cursor<'de>,
    /// The length of the object's own path.
    depth: usize,
}

impl<'de, 'c> Members<'de, 'c> {
    fn new(members: &'de mut Map<String, Value>, cursor: &'c mut Cursor<'de>) -> Self {
        Self {
            rest: members.iter_mut(),
            value: None,
            depth: cursor.path.len(),
            cursor,
        }
    }

    fn advance(&mut self) -> Option<StrDeserializer<'de, Error>> {
        self.cursor.path.truncate(self.depth);
        let (key, value) = self.rest.next()?;
        self.cursor.path.push(Segment::Key(key));
        self.value = Some(value);
        Some(StrDeserializer::new(key))
    }
}

impl<'de> MapAccess<'de> for Members<'de, '_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(key) = self.advance() else { return Ok(None) };
        seed.deserialize(key).map(Some)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value, Error> {
        let Some(value) = self.value.take() else {
            return Err(Error::custom("a value was read before its key"));
        };
        seed.deserialize(Reader {
            value,
            cursor: self.cursor,
        })
    }
}

/// Reads the elements of an array.
struct Elements<'de, 'c> {
    rest: std::slice::IterMut<'de, Value>,
    /// How many have been read.
    count: usize,
    cursor: &'c mut Cursor<'de>,
    /// The length of the array's own path.
    depth: usize,
}

impl<'de, 'c> Elements<'de, 'c> {
    fn new(values: &'de mut [Value], cursor: &'c mut Cursor<'de>) -> Self {
        Self {
            rest: values.iter_mut(),
            count: 0,
            depth: cursor.path.len(),
            cursor,
        }
    }

    fn advance(&mut self) -> Option<Reader<'de, '_>> {
        self.cursor.path.truncate(self.depth);
        let value = self.rest.next()?;
        self.cursor.path.push(Segment::Index(self.count));
        self.count += 1;
        Some(Reader {
            value,
            cursor: self.cursor,
        })
    }

    /// Fails if the array is longer than the tuple that was read from it.
    fn finish(self) -> Result<(), Error> {
        self.cursor.path.truncate(self.depth);
        if self.rest.len() == 0 {
            return Ok(());
        }
        let expected = format!("{} in sequence", counted(self.count, "element"));
        Err(Error::invalid_length(self.count + self.rest.len(), &expected.as_str()))
    }
}

impl<'de> SeqAccess<'de> for Elements<'de, '_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>, Error> {
        let Some(element) = self.advance() else { return Ok(None) };
        seed.deserialize(element).map(Some)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.rest.len())
    }
}

/// Returns serde_json's "invalid type" error, which names the value and what the visitor expects. serde_json does not
/// export that error's constructor, so this provokes the error by asking for a unit.
fn wrong_type<'de, V: Visitor<'de>>(value: &'de Value, visitor: V) -> Result<V::Value, Error> {
    value.deserialize_unit(visitor)
}

macro_rules! forward_to_plain {
    ($($method:ident)*) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            self.plain().$method(visitor)
        }
    )*};
}

impl<'de> Deserializer<'de> for Reader<'de, '_> {
    type Error = Error;

    forward_to_plain! {
        deserialize_bool deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 deserialize_u8 deserialize_u16
        deserialize_u32 deserialize_u64 deserialize_f32 deserialize_f64 deserialize_char deserialize_str
        deserialize_string deserialize_bytes deserialize_byte_buf deserialize_unit deserialize_identifier
        deserialize_ignored_any deserialize_any
    }

    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if let (Value::Object(members), KeyCase::Ignored) = (&mut *self.value, self.cursor.case) {
            match_keys(members, fields);
        }
        self.deserialize_map(visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Object(members) => visitor.visit_map(Members::new(members, self.cursor)),
            other => wrong_type(other, visitor),
        }
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.value {
            Value::Array(values) => {
                let mut elements = Elements::new(values, self.cursor);
                let decoded = visitor.visit_seq(&mut elements);
                if decoded.is_ok() {
                    elements.finish()?;
                }
                decoded
            }
            other => wrong_type(other, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.value.is_null() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _length: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _name: &'static str,
        _length: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _name: &'static str, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_unit(visitor)
    }

    /// The API's enums are strings, and Go compares those exactly.
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        name: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.plain().deserialize_enum(name, variants, visitor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Default, Deserialize)]
    #[serde(default)]
    struct Reply {
        token: String,
    }

    #[test]
    fn an_error_has_the_path_of_its_value() {
        #[derive(Debug, Deserialize)]
        struct Node {
            #[serde(default, rename = "Children")]
            _children: Vec<Node>,
            #[serde(rename = "Pair")]
            _pair: [u8; 2],
        }
        let error = |text| decode::<Node>(&mut serde_json::from_str(text).unwrap(), KeyCase::Ignored).unwrap_err();
        let key = |key: &str| Segment::Key(key.to_owned());
        let nested = error(r#"{"children": [{"Pair": [1, 2]}, {"pair": [1, "x"]}]}"#);
        assert_eq!(
            nested.path,
            [key("Children"), Segment::Index(1), key("Pair"), Segment::Index(1)]
        );
        assert_eq!(
            error(r#"{"Children": [{"Other": {"a": 1}}]}"#).path,
            [key("Children"), Segment::Index(0)]
        );
        assert_eq!(error(r#"{"Pair": [1]}"#).path, [key("Pair")]);
        assert_eq!(error("[]").path, []);
        let long = error(r#"{"Pair": [1, 2, 3]}"#);
        assert_eq!(long.path, [key("Pair")]);
        assert_eq!(
            long.source.to_string(),
            "invalid length 3, expected 2 elements in sequence"
        );
    }

    #[test]
    fn a_reply_is_read_as_go_reads_it() {
        let token = |bytes: &[u8]| decode_reply::<Reply>(bytes).map(|reply| reply.token).ok();
        assert_eq!(token(b"{\"TOKEN\": \"a\"}\n{} more").unwrap(), "a");
        assert_eq!(token(b"{\"token\": \"a\", \"token\": \"\xff\"}").unwrap(), "\u{fffd}");
        assert_eq!(token(b"{\"token\": null}").unwrap(), "");
        assert_eq!(token(b"null").unwrap(), "");
        assert_eq!(token(b"{\"token\": 1}"), None);
    }
}

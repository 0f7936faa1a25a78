//! A MessagePack deserializer that accepts only the shape that [`encode`](super::encode) writes for each type.
//!
//! It exists to keep the binary small. `rmp_serde`'s deserializer accepts any shape for any type, so it compiles a
//! whole parser, and both the map and the array form of a struct, for each of the model's several hundred visitors.
//! That would be a fifth of `shoald`. Here the generic code only matches one token from [`Tokens`].

use serde::de::{
    self, DeserializeSeed, Deserializer, Error as _, Visitor,
    value::{BorrowedStrDeserializer, Error},
};

use super::tokens::{Token, Tokens};

/// The deepest nesting of arrays and maps that is decoded. It bounds the stack; the model needs about 15 levels.
const MAX_DEPTH: u8 = 128;

#[derive(Debug)]
pub(super) struct Decoder<'de> {
    tokens: Tokens<'de>,
    depth: u8,
}

impl<'de> Decoder<'de> {
    pub(super) fn new(bytes: &'de [u8]) -> Self {
        Self {
            tokens: Tokens(bytes),
            depth: 0,
        }
    }

    /// Goes one level deeper, into an array or a map with `remaining` elements. [`Elements::finish`] leaves the level.
    fn enter(&mut self, remaining: u32) -> Result<Elements<'_, 'de>, Error> {
        if self.depth == MAX_DEPTH {
            return Err(Error::custom("values are nested too deeply"));
        }
        self.depth += 1;
        Ok(Elements {
            decoder: self,
            remaining,
        })
    }

    fn visit_array<V: Visitor<'de>>(&mut self, length: u32, visitor: V) -> Result<V::Value, Error> {
        let mut elements = self.enter(length)?;
        let value = visitor.visit_seq(&mut elements)?;
        elements.finish().map(|()| value)
    }

    fn visit_map<V: Visitor<'de>>(&mut self, length: u32, visitor: V) -> Result<V::Value, Error> {
        let mut elements = self.enter(length)?;
        let value = visitor.visit_map(&mut elements)?;
        elements.finish().map(|()| value)
    }
}

/// Implements `deserialize_*` methods that read one token, and fail unless it is one of the listed tokens.
///
/// Each entry has the form `METHOD... |decoder, visitor| { TOKEN => VISIT, ... }`. The first rule splits the input into
/// entries, `@each` repeats an entry's arms for each of its methods, and `@one` writes one method.
macro_rules! accept {
    ($($($method:ident)+ |$decoder:ident, $visitor:ident| { $($token:pat => $visit:expr),+ })+) => {$(
        accept!(@each [$($method)+] $decoder $visitor { $($token => $visit),+ });
    )+};
    (@each [$($method:ident)+] $decoder:ident $visitor:ident $arms:tt) => {$(
        accept!(@one $method $decoder $visitor $arms);
    )+};
    (@one $method:ident $decoder:ident $visitor:ident { $($token:pat => $visit:expr),+ }) => {
        fn $method<V: Visitor<'de>>(self, $visitor: V) -> Result<V::Value, Error> {
            let $decoder = self;
            match $decoder.tokens.next()? {
                $($token => $visit,)+
                other => Err(other.mismatch(&$visitor)),
            }
        }
    };
}

impl<'de> Deserializer<'de> for &mut Decoder<'de> {
    type Error = Error;

    accept! {
        deserialize_bool |decoder, visitor| { Token::Bool(value) => visitor.visit_bool(value) }
        deserialize_unit |decoder, visitor| { Token::Nil => visitor.visit_unit() }
        deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64 |decoder, visitor| {
            Token::Unsigned(value) => visitor.visit_u64(value)
        }
        deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64 |decoder, visitor| {
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Negative(value) => visitor.visit_i64(value)
        }
        deserialize_f32 deserialize_f64 |decoder, visitor| { Token::Float(value) => visitor.visit_f64(value) }
        deserialize_char deserialize_str deserialize_string deserialize_identifier |decoder, visitor| {
            Token::Str(value) => visitor.visit_borrowed_str(value)
        }
        deserialize_bytes deserialize_byte_buf |decoder, visitor| {
            Token::Bytes(value) => visitor.visit_borrowed_bytes(value)
        }
        deserialize_seq |decoder, visitor| { Token::Array(length) => decoder.visit_array(length, visitor) }
        deserialize_map |decoder, visitor| { Token::Map(length) => decoder.visit_map(length, visitor) }
    }

    fn deserialize_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        match self.tokens.next()? {
            Token::Nil => visitor.visit_unit(),
            Token::Bool(value) => visitor.visit_bool(value),
            Token::Unsigned(value) => visitor.visit_u64(value),
            Token::Negative(value) => visitor.visit_i64(value),
            Token::Float(value) => visitor.visit_f64(value),
            Token::Str(value) => visitor.visit_borrowed_str(value),
            Token::Bytes(value) => visitor.visit_borrowed_bytes(value),
            Token::Array(length) => self.visit_array(length, visitor),
            Token::Map(length) => self.visit_map(length, visitor),
        }
    }

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.tokens.take_nil() {
            visitor.visit_none()
        } else {
            visitor.visit_some(self)
        }
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        match self.tokens.next()? {
            Token::Array(0) => visitor.visit_unit(),
            other => Err(other.mismatch(&visitor)),
        }
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_seq(visitor)
    }

    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_map(visitor)
    }

    /// A unit variant is its name. Any other variant is a map from its name to its contents.
    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        let (token, has_contents) = match self.tokens.next()? {
            Token::Map(1) => (self.tokens.next()?, true),
            token => (token, false),
        };
        let Token::Str(name) = token else {
            return Err(token.mismatch(&visitor));
        };
        let mut contents = self.enter(has_contents.into())?;
        let value = visitor.visit_enum(Variant {
            name,
            contents: &mut contents,
        })?;
        contents.finish().map(|()| value)
    }

    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.tokens.skip()?;
        visitor.visit_unit()
    }

    fn is_human_readable(&self) -> bool {
        false
    }
}

/// The unread values of an array, or the unread pairs of a map.
struct Elements<'a, 'de> {
    decoder: &'a mut Decoder<'de>,
    remaining: u32,
}

impl<'de> Elements<'_, 'de> {
    /// Counts one element as read, and returns the decoder that reads it. Returns `None` after the last element.
    fn advance(&mut self) -> Option<&mut Decoder<'de>> {
        self.remaining = self.remaining.checked_sub(1)?;
        Some(self.decoder)
    }

    /// Leaves the nesting level. Fails if the visitor has not read every element.
    fn finish(self) -> Result<(), Error> {
        self.decoder.depth -= 1;
        if self.remaining == 0 {
            Ok(())
        } else {
            Err(Error::custom("more values than the type has"))
        }
    }
}

impl<'de> de::SeqAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        match self.advance() {
            Some(decoder) => seed.deserialize(decoder).map(Some),
            None => Ok(None),
        }
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining as usize)
    }
}

impl<'de> de::MapAccess<'de> for Elements<'_, 'de> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        de::SeqAccess::next_element_seed(self, seed)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.decoder)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.remaining as usize)
    }
}

/// An enum variant whose name has been read.
struct Variant<'a, 'b, 'de> {
    name: &'de str,
    /// Holds one value, or none if the variant was written as a unit variant.
    contents: &'a mut Elements<'b, 'de>,
}

impl<'a, 'de> Variant<'a, '_, 'de> {
    fn contents(self) -> Result<&'a mut Decoder<'de>, Error> {
        let name = self.name;
        self.contents
            .advance()
            .ok_or_else(|| Error::custom(format_args!("variant `{name}` has no contents")))
    }
}

impl<'de> de::EnumAccess<'de> for Variant<'_, '_, 'de> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self), Error> {
        Ok((seed.deserialize(BorrowedStrDeserializer::new(self.name))?, self))
    }
}

impl<'de> de::VariantAccess<'de> for Variant<'_, '_, 'de> {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        match self.contents.advance() {
            // The variant was written with contents, which must then be nil.
            Some(decoder) => de::Deserialize::deserialize(decoder),
            None => Ok(()),
        }
    }

    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self.contents()?)
    }

    fn tuple_variant<V: Visitor<'de>>(self, _: usize, visitor: V) -> Result<V::Value, Error> {
        self.contents()?.deserialize_seq(visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, _: &[&str], visitor: V) -> Result<V::Value, Error> {
        self.contents()?.deserialize_map(visitor)
    }
}

//! Splits MessagePack into tokens. Nothing here is generic, so it is compiled once.

use rmp::Marker;
use serde::de::{Error as _, Expected, Unexpected, value::Error};

/// A scalar, or the header of an array or map.
#[derive(Debug, Clone, Copy)]
pub(super) enum Token<'de> {
    Nil,
    Bool(bool),
    Unsigned(u64),
    Negative(i64),
    Float(f64),
    Str(&'de str),
    Bytes(&'de [u8]),
    /// This many values follow.
    Array(u32),
    /// This many pairs of key and value follow.
    Map(u32),
}

impl Token<'_> {
    /// Returns the error for finding this token instead of `expected`. It leaves out strings, which may be secret.
    #[cold]
    pub(super) fn mismatch(self, expected: &dyn Expected) -> Error {
        let found = match self {
            Self::Nil => Unexpected::Unit,
            Self::Bool(value) => Unexpected::Bool(value),
            Self::Unsigned(value) => Unexpected::Unsigned(value),
            Self::Negative(value) => Unexpected::Signed(value),
            Self::Float(value) => Unexpected::Float(value),
            Self::Str(_) => Unexpected::Other("string"),
            Self::Bytes(_) => Unexpected::Other("bytes"),
            Self::Array(_) => Unexpected::Seq,
            Self::Map(_) => Unexpected::Map,
        };
        Error::invalid_type(found, expected)
    }
}

/// The input that has not been read yet.
#[derive(Debug)]
pub(super) struct Tokens<'de>(pub(super) &'de [u8]);

impl<'de> Tokens<'de> {
    #[inline(never)]
    pub(super) fn next(&mut self) -> Result<Token<'de>, Error> {
        let [marker] = self.array()?;
        Ok(match Marker::from_u8(marker) {
            Marker::Null => Token::Nil,
            Marker::True => Token::Bool(true),
            Marker::False => Token::Bool(false),
            Marker::FixPos(value) => Token::Unsigned(value.into()),
            Marker::U8 => Token::Unsigned(self.unsigned::<1>()?.into()),
            Marker::U16 => Token::Unsigned(self.unsigned::<2>()?.into()),
            Marker::U32 => Token::Unsigned(self.unsigned::<4>()?.into()),
            Marker::U64 => Token::Unsigned(u64::from_be_bytes(self.array()?)),
            Marker::FixNeg(value) => signed(value.into()),
            Marker::I8 => signed(i8::from_be_bytes(self.array()?).into()),
            Marker::I16 => signed(i16::from_be_bytes(self.array()?).into()),
            Marker::I32 => signed(i32::from_be_bytes(self.array()?).into()),
            Marker::I64 => signed(i64::from_be_bytes(self.array()?)),
            Marker::F32 => Token::Float(f32::from_be_bytes(self.array()?).into()),
            Marker::F64 => Token::Float(f64::from_be_bytes(self.array()?)),
            Marker::FixStr(length) => string(self.take(length.into())?),
            Marker::Str8 => string(self.prefixed::<1>()?),
            Marker::Str16 => string(self.prefixed::<2>()?),
            Marker::Str32 => string(self.prefixed::<4>()?),
            Marker::Bin8 => Token::Bytes(self.prefixed::<1>()?),
            Marker::Bin16 => Token::Bytes(self.prefixed::<2>()?),
            Marker::Bin32 => Token::Bytes(self.prefixed::<4>()?),
            Marker::FixArray(length) => Token::Array(length.into()),
            Marker::Array16 => Token::Array(self.unsigned::<2>()?),
            Marker::Array32 => Token::Array(self.unsigned::<4>()?),
            Marker::FixMap(length) => Token::Map(length.into()),
            Marker::Map16 => Token::Map(self.unsigned::<2>()?),
            Marker::Map32 => Token::Map(self.unsigned::<4>()?),
            other => return Err(Error::custom(format_args!("unsupported MessagePack marker {other:?}"))),
        })
    }

    /// Consumes the next token if it is nil, and returns whether it was.
    pub(super) fn take_nil(&mut self) -> bool {
        let Some(rest) = self.0.strip_prefix(&[Marker::Null.to_u8()]) else {
            return false;
        };
        self.0 = rest;
        true
    }

    /// Skips one value, however deeply it is nested.
    pub(super) fn skip(&mut self) -> Result<(), Error> {
        let mut values_to_skip = 1u64;
        while values_to_skip > 0 {
            let nested = match self.next()? {
                Token::Array(length) => u64::from(length),
                Token::Map(length) => 2 * u64::from(length),
                _ => 0,
            };
            values_to_skip = (values_to_skip - 1).saturating_add(nested);
        }
        Ok(())
    }

    #[inline(always)]
    fn take(&mut self, length: usize) -> Result<&'de [u8], Error> {
        self.0.split_off(..length).ok_or_else(truncated)
    }

    #[inline(always)]
    fn array<const N: usize>(&mut self) -> Result<[u8; N], Error> {
        let (bytes, rest) = self.0.split_first_chunk().ok_or_else(truncated)?;
        self.0 = rest;
        Ok(*bytes)
    }

    /// Reads a big-endian integer of `N` bytes, at most four.
    #[inline(always)]
    fn unsigned<const N: usize>(&mut self) -> Result<u32, Error> {
        Ok(self
            .array::<N>()?
            .into_iter()
            .fold(0, |value, byte| value << 8 | u32::from(byte)))
    }

    /// Reads a length of `N` bytes, and then that many bytes.
    #[inline(always)]
    fn prefixed<const N: usize>(&mut self) -> Result<&'de [u8], Error> {
        let length = self.unsigned::<N>()?;
        self.take(length as usize)
    }
}

/// Returns the token for an integer with a signed marker: `Unsigned` unless the value is negative.
fn signed(value: i64) -> Token<'static> {
    u64::try_from(value).map_or(Token::Negative(value), Token::Unsigned)
}

/// Returns the token for a string. Invalid UTF-8 becomes `Bytes`, so it is not an error in a field that is skipped.
fn string(bytes: &[u8]) -> Token<'_> {
    str::from_utf8(bytes).map_or(Token::Bytes(bytes), Token::Str)
}

#[cold]
fn truncated() -> Error {
    Error::custom("unexpected end of input")
}

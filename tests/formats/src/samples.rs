//! Generates values that together contain every field and every enum variant reachable from a type.
//!
//! The generator is a serde deserializer that invents its input, so it cannot overlook a field. Every `Option` is
//! `Some`, every collection has one element, every flag is set and every number is 1. No field is therefore skipped
//! when the value is serialized. All IDs are equal, so references between objects resolve. Enums cycle through their
//! variants. It runs only while a format version is recorded.

use std::any::type_name;
use std::collections::BTreeMap;
use std::marker::PhantomData;

use serde::de::value::StrDeserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, Deserializer, EnumAccess, MapAccess, SeqAccess, VariantAccess, Visitor,
};
use serde_json::{Error, Value, json};

type Result<T> = std::result::Result<T, Error>;

/// A valid object ID.
const ID: &str = "0123456789abcdefghijklmno";

pub(crate) fn generate<T: DeserializeOwned>() -> Vec<T> {
    let mut generator = Generator::default();
    let mut samples = Vec::new();
    while samples.is_empty()
        || generator
            .enums
            .values()
            .any(|progress| progress.visits < progress.variants)
    {
        let covered = generator.covered;
        let sample = generator.value(PhantomData::<T>).unwrap_or_else(|error| {
            panic!(
                "cannot generate {}; a type in it may need an entry in `literals`: {error}",
                type_name::<T>()
            )
        });
        if samples.is_empty() || generator.covered > covered {
            samples.push(sample);
        }
    }
    samples
}

/// Returns the values to use for a type that validates its input or has a flattened field.
fn literals(type_name: &str) -> Option<Vec<Value>> {
    let wrappers = ["core::option::Option<", "alloc::boxed::Box<", "alloc::sync::Arc<"];
    if let Some(inner) = wrappers
        .iter()
        .find_map(|wrapper| type_name.strip_prefix(wrapper)?.strip_suffix('>'))
    {
        return literals(inner);
    }
    Some(match type_name.rsplit("::").next()? {
        "IpAddr" => vec![json!("10.1.2.3"), json!("fd00::3")],
        "Ipv4Addr" => vec![json!("10.1.2.3")],
        "Ipv6Addr" => vec![json!("fd00::3")],
        "SocketAddr" => vec![json!("10.1.2.3:2377"), json!("[fd00::3]:2377")],
        "Cidr" => vec![json!("10.1.2.0/24"), json!("fd00::/64")],
        "TunnelKey" => vec![json!("ab".repeat(32))],
        "Digest" | "ImageDigest" | "ImageId" => vec![json!(format!("sha256:{}", "ab".repeat(32)))],
        "CapabilitySet" => vec![json!(["CAP_CHOWN", "CAP_NET_ADMIN"])],
        "Mount" if type_name.starts_with("shoal_runtime") => {
            let bind = |propagation| {
                json!({"type": "bind", "target": "/target", "source": "/source", "read_only": true,
                    "writable_below": true, "recursive": false, "propagation": propagation})
            };
            let tmpfs = json!({"type": "tmpfs", "target": "/target", "size": 1, "mode": 1, "options": ["exec"]});
            let overlay = json!({"type": "overlay", "target": "/target", "lower": ["/layer"], "subpath": "file", "writable": true});
            ["private", "rprivate", "slave", "rslave", "shared", "rshared"]
                .map(bind)
                .into_iter()
                .chain([tmpfs, overlay])
                .collect()
        }
        _ => return None,
    })
}

#[derive(Default)]
struct Generator {
    enums: BTreeMap<&'static str, Progress>,
    /// The number of distinct variants generated so far.
    covered: usize,
}

struct Progress {
    visits: usize,
    variants: usize,
}

impl Generator {
    fn value<'de, S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        let name = type_name::<S::Value>();
        match literals(name) {
            Some(literals) => seed.deserialize(literals[self.next_variant(name, literals.len())].clone()),
            None => seed.deserialize(self),
        }
    }

    fn next_variant(&mut self, type_name: &'static str, variants: usize) -> usize {
        let progress = self.enums.entry(type_name).or_insert(Progress { visits: 0, variants });
        self.covered += usize::from(progress.visits < variants);
        progress.visits += 1;
        (progress.visits - 1) % variants
    }
}

macro_rules! constants {
    ($visit:ident $arguments:tt: $($method:ident)+) => {$(
        fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
            visitor.$visit $arguments
        }
    )+};
}

impl<'de> Deserializer<'de> for &mut Generator {
    type Error = Error;

    constants!(visit_str(ID): deserialize_any);
    constants!(visit_str("text"): deserialize_str deserialize_string deserialize_identifier);
    constants!(visit_char('c'): deserialize_char);
    constants!(visit_bytes(b"bytes"): deserialize_bytes deserialize_byte_buf);
    constants!(visit_bool(true): deserialize_bool);
    constants!(visit_u64(1): deserialize_u8 deserialize_u16 deserialize_u32 deserialize_u64);
    constants!(visit_i64(1): deserialize_i8 deserialize_i16 deserialize_i32 deserialize_i64);
    constants!(visit_f64(0.5): deserialize_f32 deserialize_f64);
    constants!(visit_unit(): deserialize_unit deserialize_ignored_any);

    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_some(self)
    }

    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        visitor.visit_unit()
    }

    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &str, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(1, visitor)
    }

    fn deserialize_tuple<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        visitor.visit_seq(Items {
            generator: self,
            indexes: 0..length,
        })
    }

    fn deserialize_tuple_struct<V: Visitor<'de>>(self, _: &str, length: usize, visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(length, visitor)
    }

    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value> {
        visitor.visit_map(Items {
            generator: self,
            indexes: 0..1,
        })
    }

    // Fields are supplied by position because `fields` also lists aliases.
    fn deserialize_struct<V: Visitor<'de>>(self, _: &str, fields: &[&str], visitor: V) -> Result<V::Value> {
        self.deserialize_tuple(fields.len(), visitor)
    }

    fn deserialize_enum<V: Visitor<'de>>(self, _: &str, variants: &[&str], visitor: V) -> Result<V::Value> {
        let name = variants[self.next_variant(type_name::<V::Value>(), variants.len())];
        visitor.visit_enum(Variant { generator: self, name })
    }
}

struct Items<'a> {
    generator: &'a mut Generator,
    indexes: std::ops::Range<usize>,
}

impl<'de> SeqAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_element_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.indexes.next().map(|_| self.generator.value(seed)).transpose()
    }
}

impl<'de> MapAccess<'de> for Items<'_> {
    type Error = Error;

    fn next_key_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<Option<S::Value>> {
        self.next_element_seed(seed)
    }

    fn next_value_seed<S: DeserializeSeed<'de>>(&mut self, seed: S) -> Result<S::Value> {
        self.generator.value(seed)
    }
}

struct Variant<'a> {
    generator: &'a mut Generator,
    name: &'a str,
}

impl<'de> EnumAccess<'de> for Variant<'_> {
    type Error = Error;
    type Variant = Self;

    fn variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<(S::Value, Self)> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.name))?, self))
    }
}

impl<'de> VariantAccess<'de> for Variant<'_> {
    type Error = Error;

    fn unit_variant(self) -> Result<()> {
        Ok(())
    }

    fn newtype_variant_seed<S: DeserializeSeed<'de>>(self, seed: S) -> Result<S::Value> {
        self.generator.value(seed)
    }

    fn tuple_variant<V: Visitor<'de>>(self, length: usize, visitor: V) -> Result<V::Value> {
        self.generator.deserialize_tuple(length, visitor)
    }

    fn struct_variant<V: Visitor<'de>>(self, fields: &[&str], visitor: V) -> Result<V::Value> {
        self.generator.deserialize_tuple(fields.len(), visitor)
    }
}

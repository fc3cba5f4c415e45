//! Generates sample values of any deserializable type. They cover every enum variant and give each field a distinct
//! value, so that swapped fields are detected.

use serde::Deserializer;
use serde::de::{
    DeserializeOwned, DeserializeSeed, EnumAccess, Error as _, Expected, MapAccess, SeqAccess, VariantAccess, Visitor,
    value::{Error, StrDeserializer},
};

/// Returns a value of `T` for every combination of enum variants: first with all options and lists filled, then with
/// all of them empty.
pub(crate) fn filled<T: DeserializeOwned>() -> Vec<T> {
    let mut all = Vec::new();
    for empty in [false, true] {
        let mut choices = Vec::new();
        loop {
            let mut filler = Filler { number: 0, empty, choices, chosen: 0 };
            all.push(T::deserialize(&mut filler).expect("a type of the wires can be filled"));
            choices = filler.choices;
            // Advance to the next combination of variants like an odometer: the last enum that has untried variants
            // moves to its next one, and the enums after it are reset.
            while choices.pop_if(|(variant, variants)| *variant + 1 == *variants).is_some() {}
            match choices.last_mut() {
                Some((variant, _)) => *variant += 1,
                None => break,
            }
        }
    }
    all
}

/// Returns the first value of [`filled`], for a type with too many combinations of variants to generate them all.
pub(crate) fn first<T: DeserializeOwned>() -> T {
    let mut filler = Filler { number: 0, empty: false, choices: Vec::new(), chosen: 0 };
    T::deserialize(&mut filler).expect("a type of the wires can be filled")
}

struct Filler {
    number: u64,
    /// Whether options are `None` and lists are empty.
    empty: bool,
    /// The chosen variant index and the variant count of each enum, in the order visited.
    choices: Vec<(usize, usize)>,
    chosen: usize,
}

impl Filler {
    fn next(&mut self) -> u64 {
        self.number += 1;
        self.number
    }

    fn some(&self, left: usize) -> Remaining {
        if self.empty { Remaining(0) } else { Remaining(left) }
    }
}

/// The number of elements remaining in a sequence or map.
struct Remaining(usize);
struct Elements<'a>(&'a mut Filler, Remaining);

macro_rules! numbers {
    ($($method:ident $visit:ident $type:ty),*) => {
        $(fn $method<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
            visitor.$visit(self.next() as $type)
        })*
    };
}

impl<'de> Deserializer<'de> for &mut Filler {
    type Error = Error;

    numbers!(
        deserialize_u8 visit_u8 u8, deserialize_u16 visit_u16 u16, deserialize_u32 visit_u32 u32,
        deserialize_u64 visit_u64 u64, deserialize_i8 visit_i8 i8, deserialize_i16 visit_i16 i16,
        deserialize_i32 visit_i32 i32, deserialize_i64 visit_i64 i64, deserialize_f32 visit_f32 f32,
        deserialize_f64 visit_f64 f64, deserialize_u128 visit_u128 u128
    );

    fn is_human_readable(&self) -> bool {
        false
    }
    fn deserialize_any<V: Visitor<'de>>(self, _: V) -> Result<V::Value, Error> {
        Err(Error::custom("it does not say what it is"))
    }
    fn deserialize_ignored_any<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
    fn deserialize_identifier<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_any(visitor)
    }
    fn deserialize_bool<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_bool(!self.empty)
    }
    fn deserialize_char<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_char('c')
    }
    fn deserialize_str<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_string(format!("text {}", self.next()))
    }
    fn deserialize_string<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_str(visitor)
    }
    /// Returns 16 bytes, unless the visitor's description ends in another length, as that of a byte array does.
    fn deserialize_bytes<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let expected = (&visitor as &dyn Expected).to_string();
        let len = expected.rsplit(' ').next().and_then(|len| len.parse().ok()).unwrap_or(16);
        visitor.visit_bytes(&vec![self.next() as u8; len])
    }
    fn deserialize_byte_buf<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_bytes(visitor)
    }
    fn deserialize_option<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        if self.empty { visitor.visit_none() } else { visitor.visit_some(self) }
    }
    fn deserialize_unit<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_unit_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_unit()
    }
    fn deserialize_newtype_struct<V: Visitor<'de>>(self, _: &'static str, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_newtype_struct(self)
    }
    fn deserialize_seq<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let left = self.some(2);
        visitor.visit_seq(Elements(self, left))
    }
    fn deserialize_map<V: Visitor<'de>>(self, visitor: V) -> Result<V::Value, Error> {
        let left = self.some(2);
        visitor.visit_map(Elements(self, left))
    }
    fn deserialize_tuple<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        visitor.visit_seq(Elements(self, Remaining(len)))
    }
    fn deserialize_tuple_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        len: usize,
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }
    fn deserialize_struct<V: Visitor<'de>>(
        self,
        _: &'static str,
        fields: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
    fn deserialize_enum<V: Visitor<'de>>(
        self,
        _: &'static str,
        variants: &'static [&'static str],
        visitor: V,
    ) -> Result<V::Value, Error> {
        if self.choices.len() == self.chosen {
            self.choices.push((0, variants.len()));
        }
        let variant = variants[self.choices[self.chosen].0];
        self.chosen += 1;
        visitor.visit_enum(Chosen(self, variant))
    }
}

impl<'de> SeqAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_element_seed<T: DeserializeSeed<'de>>(&mut self, seed: T) -> Result<Option<T::Value>, Error> {
        let Some(left) = self.1.0.checked_sub(1) else { return Ok(None) };
        self.1 = Remaining(left);
        seed.deserialize(&mut *self.0).map(Some)
    }
}

impl<'de> MapAccess<'de> for Elements<'_> {
    type Error = Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, Error> {
        self.next_element_seed(seed)
    }
    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, Error> {
        seed.deserialize(&mut *self.0)
    }
}

struct Chosen<'a>(&'a mut Filler, &'static str);

impl<'de, 'a> EnumAccess<'de> for Chosen<'a> {
    type Error = Error;
    type Variant = &'a mut Filler;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, Self::Variant), Error> {
        Ok((seed.deserialize(StrDeserializer::<Error>::new(self.1))?, self.0))
    }
}

impl<'de> VariantAccess<'de> for &mut Filler {
    type Error = Error;

    fn unit_variant(self) -> Result<(), Error> {
        Ok(())
    }
    fn newtype_variant_seed<T: DeserializeSeed<'de>>(self, seed: T) -> Result<T::Value, Error> {
        seed.deserialize(self)
    }
    fn tuple_variant<V: Visitor<'de>>(self, len: usize, visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(len, visitor)
    }
    fn struct_variant<V: Visitor<'de>>(self, fields: &'static [&'static str], visitor: V) -> Result<V::Value, Error> {
        self.deserialize_tuple(fields.len(), visitor)
    }
}

//! Enums with *twins*: variants on the wire that do the same job as another one, and that programs of protocol 19
//! still send.
//!
//! The codec numbers variants by their position, and serde can neither skip a number nor read two as one variant. So
//! such an enum derives its methods with `#[serde(remote = "Self")]`, and [`twins!`] wraps them. It skips the *gaps*,
//! the numbers that no variant has, and reads a twin as the variant that has its job.

use std::fmt;
use std::marker::PhantomData;

use serde::de::value::EnumAccessDeserializer;
use serde::de::{DeserializeSeed, EnumAccess, IntoDeserializer, VariantAccess, Visitor};
use serde::ser::{self, Impossible};
use serde::{Deserializer, Serialize, Serializer};

/// Implements `Serialize` and `Deserialize` for an enum.
///
/// `retired` is a gap that no program sends any more. `reads` has the later gaps in ascending order, each with the type
/// of its fields. `writes` has the values that travel as a twin, each as a tuple that begins with the twin's number.
macro_rules! twins {
    (
        $enum:ty,
        $(retired $retired:literal,)?
        reads { $($number:literal $fields:pat_param, $type:ty => $read:expr,)* }
        $(writes { $($value:pat => $written:expr,)* })?
    ) => {
        impl crate::twins::Twins for $enum {
            const GAPS: &[u32] = &[$($retired,)? $($number),*];

            fn twin<'de, A: serde::de::VariantAccess<'de>>(number: u32, _fields: A) -> Result<Self, A::Error> {
                match number {
                    $($number => _fields.newtype_variant().map(|$fields: $type| $read),)*
                    _ => Err(serde::de::Error::custom("a message of a release before 0.6.0")),
                }
            }

            fn derived<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                Self::deserialize(from)
            }
        }

        impl<'de> serde::Deserialize<'de> for $enum {
            fn deserialize<D: serde::Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                from.deserialize_enum("", &[], crate::twins::TwinVisitor(std::marker::PhantomData))
            }
        }

        impl serde::Serialize for $enum {
            fn serialize<S: serde::Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                $($(if let $value = self {
                    return serde::Serialize::serialize(&$written, to);
                })*)?
                let gaps = <Self as crate::twins::Twins>::GAPS;
                Self::serialize(self, crate::twins::SkippingGaps { to, gaps })
            }
        }
    };
}
pub(crate) use twins;

/// An enum with gaps in the numbers of its variants.
pub(crate) trait Twins: Sized {
    /// In ascending order.
    const GAPS: &[u32];

    /// Reads the variant that has the number of a gap.
    fn twin<'de, A: VariantAccess<'de>>(number: u32, fields: A) -> Result<Self, A::Error>;

    /// The derived `deserialize`.
    fn derived<'de, D: Deserializer<'de>>(from: D) -> Result<Self, D::Error>;
}

pub(crate) struct TwinVisitor<T>(pub(crate) PhantomData<T>);

impl<'de, T: Twins> Visitor<'de> for TwinVisitor<T> {
    type Value = T;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("a variant")
    }

    fn visit_enum<A: EnumAccess<'de>>(self, arrived: A) -> Result<T, A::Error> {
        let (number, fields) = arrived.variant::<u32>()?;
        if T::GAPS.contains(&number) {
            return T::twin(number, fields);
        }
        let gaps_before: u32 = T::GAPS.iter().map(|gap| u32::from(*gap < number)).sum();
        T::derived(EnumAccessDeserializer::new(Positioned { position: number - gaps_before, fields }))
    }
}

/// A variant whose number has been read already.
struct Positioned<A> {
    position: u32,
    fields: A,
}

impl<'de, A: VariantAccess<'de>> EnumAccess<'de> for Positioned<A> {
    type Error = A::Error;
    type Variant = A;

    fn variant_seed<V: DeserializeSeed<'de>>(self, seed: V) -> Result<(V::Value, A), A::Error> {
        Ok((seed.deserialize(self.position.into_deserializer())?, self.fields))
    }
}

pub(crate) struct SkippingGaps<S> {
    pub(crate) to: S,
    pub(crate) gaps: &'static [u32],
}

type Name = &'static str;

/// Implements the methods for variants, which get the number of their position.
macro_rules! renumbered {
    ($($method:ident$(<$value:ident>)?($($last:ident: $type:ty)?) -> $ok:ty;)*) => {$(
        fn $method$(<$value: Serialize + ?Sized>)?(
            self,
            name: Name,
            position: u32,
            variant: Name,
            $($last: $type)?
        ) -> Result<$ok, S::Error> {
            let number = self.gaps.iter().fold(position, |number, gap| number + u32::from(*gap <= number));
            self.to.$method(name, number, variant, $($last)?)
        }
    )*};
}

/// Implements the methods that the derived code of an enum never calls.
macro_rules! unused {
    ($ok:ty: $($method:ident$(<$value:ident>)?($($type:ty),*))*) => {$(
        fn $method$(<$value: Serialize + ?Sized>)?(self, $(_: $type),*) -> Result<$ok, S::Error> {
            Err(ser::Error::custom("only an enum has twins"))
        }
    )*};
}

impl<S: Serializer> Serializer for SkippingGaps<S> {
    type Ok = S::Ok;
    type Error = S::Error;
    type SerializeTupleVariant = S::SerializeTupleVariant;
    type SerializeStructVariant = S::SerializeStructVariant;
    type SerializeSeq = Impossible<S::Ok, S::Error>;
    type SerializeTuple = Self::SerializeSeq;
    type SerializeTupleStruct = Self::SerializeSeq;
    type SerializeMap = Self::SerializeSeq;
    type SerializeStruct = Self::SerializeSeq;

    renumbered! {
        serialize_unit_variant() -> S::Ok;
        serialize_newtype_variant<T>(value: &T) -> S::Ok;
        serialize_tuple_variant(len: usize) -> S::SerializeTupleVariant;
        serialize_struct_variant(len: usize) -> S::SerializeStructVariant;
    }

    unused! { S::Ok:
        serialize_i8(i8) serialize_i16(i16) serialize_i32(i32) serialize_i64(i64)
        serialize_u8(u8) serialize_u16(u16) serialize_u32(u32) serialize_u64(u64)
        serialize_f32(f32) serialize_f64(f64) serialize_bool(bool)
        serialize_char(char) serialize_str(&str) serialize_bytes(&[u8])
        serialize_none() serialize_some<T>(&T)
        serialize_unit() serialize_unit_struct(Name) serialize_newtype_struct<T>(Name, &T)
    }

    unused! { Self::SerializeSeq:
        serialize_seq(Option<usize>) serialize_tuple(usize) serialize_tuple_struct(Name, usize)
        serialize_map(Option<usize>) serialize_struct(Name, usize)
    }
}

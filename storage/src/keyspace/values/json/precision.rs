//! The float types of Redis' homogeneous arrays, which JSON.SET selects with FPHA.
//!
//! Here all floats are stored as doubles, so a type only rounds them.

use super::array::Array;
use super::object::Object;
use super::value::Json;

/// A floating-point type.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Precision {
    Bf16,
    Fp16,
    Fp32,
    Fp64,
}

impl Precision {
    pub(crate) fn parse(name: &[u8]) -> Option<Self> {
        let all = [Self::Bf16, Self::Fp16, Self::Fp32, Self::Fp64];
        all.into_iter().find(|one| one.name().as_bytes().eq_ignore_ascii_case(name))
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Bf16 => "BF16",
            Self::Fp16 => "FP16",
            Self::Fp32 => "FP32",
            Self::Fp64 => "FP64",
        }
    }

    /// Rounds to the nearest value of this type, or returns `None` on overflow. The result has no
    /// more decimal digits than a 32-bit float needs: 1.1 stays 1.1 in FP32.
    pub(crate) fn round(self, value: f64) -> Option<f64> {
        let (fraction_bits, exponent_max) = match self {
            Self::Bf16 => (7, 127),
            Self::Fp16 => (10, 15),
            Self::Fp32 => (23, 127),
            Self::Fp64 => return value.is_finite().then_some(value),
        };
        let exponent = libm::ilogb(value).clamp(1 - exponent_max, exponent_max);
        let unit = libm::ldexp(1.0, exponent - fraction_bits);
        let rounded = (value / unit).round_ties_even() * unit;
        let is_in_range = rounded.abs() < libm::ldexp(1.0, exponent_max + 1);
        is_in_range.then(|| format!("{:e}", rounded as f32).parse().ok())?
    }

    /// Rounds every array in a value that has only numbers, and at least one float.
    pub(crate) fn round_arrays(self, value: &Json) -> Option<Json> {
        match value {
            Json::Array(array) => {
                let is_homogeneous = array.iter().all(|element| element.as_f64().is_some())
                    && array.iter().any(|element| matches!(element, Json::Float(_)));
                let round = |element: &Json| match is_homogeneous {
                    true => self.round(element.as_f64()?).map(Json::Float),
                    false => self.round_arrays(element),
                };
                array.iter().map(round).collect::<Option<Array>>().map(Json::Array)
            }
            Json::Object(object) => {
                let mut rounded = Object::default();
                for (name, value) in object.iter() {
                    rounded.insert(name, self.round_arrays(value)?);
                }
                Some(rounded.into())
            }
            scalar => Some(scalar.clone()),
        }
    }
}

//! Vectors: their element types and distance metrics.
//!
//! All arithmetic is in single precision, with a fixed order of additions, so every CPU gives the
//! same distance. The sums use independent lanes, which the compiler turns into vector
//! instructions. Their width is chosen at run time, and does not change the order.

use multiversion::multiversion;

/// Partial sums: enough to hide the latency of an addition.
type Lanes = [f32; 16];

/// The encoding of a vector's elements in a hash field or a query parameter.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element {
    Float32,
    Float64,
    Float16,
    BFloat16,
    Int8,
    Uint8,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Metric {
    /// The squared Euclidean distance.
    L2,
    /// One minus the inner product.
    InnerProduct,
    /// One minus the cosine similarity.
    Cosine,
}

pub(crate) const ELEMENTS: [(&str, Element); 6] = [
    ("FLOAT32", Element::Float32),
    ("FLOAT64", Element::Float64),
    ("FLOAT16", Element::Float16),
    ("BFLOAT16", Element::BFloat16),
    ("INT8", Element::Int8),
    ("UINT8", Element::Uint8),
];

pub(crate) const METRICS: [(&str, Metric); 3] =
    [("L2", Metric::L2), ("IP", Metric::InnerProduct), ("COSINE", Metric::Cosine)];

/// The shape of a field's vectors, and how they are compared.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Space {
    pub(crate) element: Element,
    pub(crate) dimensions: usize,
    pub(crate) metric: Metric,
}

impl Space {
    /// Returns the length of an encoded vector.
    pub(crate) fn bytes(self) -> usize {
        self.dimensions
            * match self.element {
                Element::Float64 => 8,
                Element::Float32 => 4,
                Element::Float16 | Element::BFloat16 => 2,
                Element::Int8 | Element::Uint8 => 1,
            }
    }

    /// Decodes a little-endian vector. Returns `None` if its length is wrong, or an element is not
    /// finite.
    pub(crate) fn decode(self, blob: &[u8]) -> Option<Vec<f32>> {
        fn each<const N: usize>(blob: &[u8], decode: impl Fn([u8; N]) -> f32) -> Vec<f32> {
            blob.as_chunks().0.iter().map(|bytes| decode(*bytes)).collect()
        }
        if blob.len() != self.bytes() {
            return None;
        }
        let vector = match self.element {
            Element::Float32 => each(blob, f32::from_le_bytes),
            Element::Float64 => each(blob, |bytes| f64::from_le_bytes(bytes) as f32),
            Element::Float16 => each(blob, |bytes| half(u16::from_le_bytes(bytes))),
            Element::BFloat16 => each(blob, |[low, high]| f32::from_le_bytes([0, 0, low, high])),
            Element::Int8 => each(blob, |bytes| i8::from_le_bytes(bytes).into()),
            Element::Uint8 => each(blob, |[byte]| byte.into()),
        };
        vector.iter().all(|element| element.is_finite()).then_some(vector)
    }
}

/// Converts an IEEE 754 binary16 number.
fn half(bits: u16) -> f32 {
    let (exponent, fraction) = (u32::from(bits >> 10 & 0x1f), bits & 0x3ff);
    let magnitude = match exponent {
        0 => f32::from(fraction) / (1 << 24) as f32,
        0x1f => f32::INFINITY,
        _ => f32::from_bits((exponent + 127 - 15) << 23 | u32::from(fraction) << 13),
    };
    if bits >> 15 == 0 { magnitude } else { -magnitude }
}

/// The vector of a query.
#[derive(Clone, Debug)]
pub(crate) struct Probe {
    vector: Vec<f32>,
    squared_norm: f32,
    metric: Metric,
}

impl Probe {
    pub(crate) fn new(vector: Vec<f32>, metric: Metric) -> Self {
        Self { squared_norm: squared_norm(&vector), vector, metric }
    }

    pub(crate) fn dimensions(&self) -> usize {
        self.vector.len()
    }

    /// Returns the distance to a vector with this [`squared_norm`]. It is never NaN: an overflow
    /// counts as infinitely far, and a zero vector as orthogonal to all others.
    #[inline]
    pub(crate) fn distance(&self, vector: &[f32], squared_norm: f32) -> f32 {
        let distance = match self.metric {
            Metric::L2 => sum(&self.vector, vector, |x, y| (x - y) * (x - y)),
            Metric::InnerProduct => 1.0 - dot(&self.vector, vector),
            Metric::Cosine => match f64::from(self.squared_norm) * f64::from(squared_norm) {
                0.0 => 1.0,
                norms => {
                    let cosine = f64::from(dot(&self.vector, vector)) / norms.sqrt();
                    (1.0 - cosine.clamp(-1.0, 1.0)) as f32
                }
            },
        };
        if distance.is_nan() { f32::INFINITY } else { distance }
    }

    /// Returns the distance to the nearest of some concatenated vectors.
    pub(crate) fn nearest(&self, vectors: &[f32]) -> Option<f32> {
        let vectors = vectors.chunks_exact(self.dimensions());
        vectors.map(|vector| self.distance(vector, squared_norm(vector))).reduce(f32::min)
    }
}

pub(crate) fn squared_norm(vector: &[f32]) -> f32 {
    dot(vector, vector)
}

fn dot(one: &[f32], other: &[f32]) -> f32 {
    sum(one, other, |x, y| x * y)
}

/// Adds up `term` over the pairs of elements.
fn sum(one: &[f32], other: &[f32], term: impl Fn(f32, f32) -> f32) -> f32 {
    let ((blocks, rest), (other_blocks, other_rest)) = (one.as_chunks(), other.as_chunks());
    let lanes = sum_lanes(blocks, other_blocks, &term);
    let quarter = |at: usize| (lanes[at] + lanes[at + 4]) + (lanes[at + 8] + lanes[at + 12]);
    let total = (quarter(0) + quarter(2)) + (quarter(1) + quarter(3));
    rest.iter().zip(other_rest).fold(total, |total, (x, y)| total + term(*x, *y))
}

/// If this were inlined, the compiler would fit its vectors to the final sum, at half their width.
#[multiversion(targets("x86_64+avx2"), attrs(inline(never)))]
fn sum_lanes(one: &[Lanes], other: &[Lanes], term: impl Fn(f32, f32) -> f32) -> Lanes {
    let mut lanes = Lanes::default();
    for (block, other_block) in one.iter().zip(other) {
        for lane in 0..lanes.len() {
            lanes[lane] += term(block[lane], other_block[lane]);
        }
    }
    lanes
}

#[cfg(test)]
mod tests {
    use std::hint::black_box;

    use super::*;

    /// The additions of [`sum`], one at a time, so that no vector instruction does them.
    fn scalar_dot(one: &[f32], other: &[f32]) -> f32 {
        let (mut lanes, whole) = (Lanes::default(), one.len() / 16 * 16);
        (0..whole).for_each(|at| lanes[at % 16] += black_box(one[at] * other[at]));
        let quarter = |at: usize| (lanes[at] + lanes[at + 4]) + (lanes[at + 8] + lanes[at + 12]);
        let total = (quarter(0) + quarter(2)) + (quarter(1) + quarter(3));
        (whole..one.len()).fold(total, |total, at| total + black_box(one[at] * other[at]))
    }

    #[test]
    fn sums_equal_scalar_arithmetic_bit_for_bit() {
        let element = |at: u32| at.wrapping_mul(0x9e37_79b9).cast_signed() as f32 / 3e9;
        let elements = Vec::from_iter((0..4000).map(element));
        for length in (0..100).chain([384, 1536, 1999]) {
            let (one, other) = (&elements[1..][..length], &elements[2000..][..length]);
            assert_eq!(dot(one, other).to_bits(), scalar_dot(one, other).to_bits(), "{length}");
        }
    }
}

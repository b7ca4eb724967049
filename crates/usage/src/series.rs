//! A sequence of points in a few bytes each, in memory and in files alike.
//!
//! A point is a row of numbers: the gap since the last point's end, its span, and its values. It is written as a varint
//! with a bit for each number that differs from the last row's, and then those differences as zigzag varints.

use prost::encoding::{decode_varint, encode_varint};

use crate::point::{FIELDS, Point, Shape};

/// Doubling would waste up to half of the memory.
const GROWTH_BYTES: usize = 256;
const MAX_POINT_BYTES: usize = 3 + 10 * (FIELDS + 2);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Series {
    bytes: Vec<u8>,
    last: Row,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Row {
    gap: i64,
    point: Point,
}

impl Row {
    fn numbers(&mut self) -> impl Iterator<Item = &mut i64> {
        [&mut self.gap, &mut self.point.span].into_iter().chain(&mut self.point.values)
    }
}

/// Stops at the first point that is malformed.
pub(crate) fn decode(mut bytes: &[u8]) -> impl Iterator<Item = Point> {
    let mut row = Row::default();
    let next = move || {
        let (mask, end) = (decode_varint(&mut bytes).ok()?, row.point.end());
        for (_, number) in row.numbers().enumerate().filter(|(index, _)| mask >> index & 1 == 1) {
            let zigzag = decode_varint(&mut bytes).ok()?;
            *number = number.wrapping_add((zigzag >> 1).cast_signed() ^ -(zigzag & 1).cast_signed());
        }
        row.point.time = end.checked_add(row.gap)?;
        Some(row.point).filter(|point| row.gap >= 0 && point.span > 0)
    };
    std::iter::from_fn(next).fuse()
}

impl Series {
    /// Ignores a point that is empty, or that starts before the last one's end.
    pub fn push(&mut self, point: Point) {
        if point.span <= 0 || point.time < self.last.point.end() {
            return;
        }
        let mut row = Row { gap: point.time - self.last.point.end(), point };
        let (mut mask, mut differences) = (0, [0; FIELDS + 2]);
        for (index, (new, old)) in row.numbers().zip(self.last.numbers()).enumerate() {
            differences[index] = new.wrapping_sub(*old);
            mask |= u64::from(new != old) << index;
        }
        let mut buffer = [0; MAX_POINT_BYTES];
        let mut rest = &mut buffer[..];
        encode_varint(mask, &mut rest);
        for difference in differences.into_iter().filter(|difference| *difference != 0) {
            encode_varint((difference << 1 ^ difference >> 63).cast_unsigned(), &mut rest);
        }
        let length = MAX_POINT_BYTES - rest.len();
        if self.bytes.capacity() - self.bytes.len() < length {
            self.bytes.reserve_exact(length + self.bytes.len().min(GROWTH_BYTES));
        }
        self.bytes.extend_from_slice(&buffer[..length]);
        self.last = row;
    }

    pub fn points(&self) -> impl Iterator<Item = Point> {
        decode(&self.bytes)
    }

    pub fn last(&self) -> Option<&Point> {
        (!self.bytes.is_empty()).then_some(&self.last.point)
    }

    pub(crate) fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    pub(crate) fn heap_bytes(&self) -> usize {
        self.bytes.capacity()
    }

    /// Merges the points that end by `until` into one for each multiple of `step` seconds.
    pub(crate) fn thinned(
        points: impl Iterator<Item = Point>,
        shape: Shape,
        step: i64,
        until: i64,
    ) -> Series {
        let mut points = points.peekable();
        let merged = std::iter::from_fn(|| {
            let mut point = points.next()?;
            while let Some(next) =
                points.next_if(|next| next.end() <= until && next.time / step == point.time / step)
            {
                point = point.merged(&next, shape);
            }
            Some(point)
        });
        merged.collect()
    }
}

impl FromIterator<Point> for Series {
    fn from_iter<I: IntoIterator<Item = Point>>(points: I) -> Series {
        let mut series = Series::default();
        points.into_iter().for_each(|point| series.push(point));
        series.bytes.shrink_to_fit();
        series
    }
}

//! Byte strings that share a few allocations.
//!
//! A step of a dataflow writes thousands of short keys and values. With an allocation for each,
//! every pass over them would miss the processor's cache, and so would freeing them.

/// The size from which a string has its own block. It is never moved, and can be freed alone.
const LONG_BYTES: usize = 1 << 10;

/// The capacity of the first and of the largest shared block. Each has twice that of the last.
const BLOCK_BYTES: (usize, usize) = (128, 64 << 10);

/// The memory of some strings.
#[derive(Clone, Debug, Default)]
pub struct Arena {
    blocks: Vec<Vec<u8>>,
    /// The index of the block that takes short strings.
    shared: Option<usize>,
}

/// The place of a string in its [`Arena`].
#[derive(Clone, Copy, Debug)]
pub struct Span {
    block: u32,
    start: u32,
    length: u32,
}

/// A list of byte strings.
#[derive(Clone, Debug, Default)]
pub struct ByteStrings {
    arena: Arena,
    spans: Vec<Span>,
}

/// A list of keys, each with a value.
#[derive(Clone, Debug, Default)]
pub struct Entries(ByteStrings);

fn narrow(number: usize) -> u32 {
    u32::try_from(number).expect("a row has less than 4 GiB")
}

impl Arena {
    /// Stores the concatenation of `parts`.
    #[inline]
    pub fn add(&mut self, parts: &[&[u8]]) -> Span {
        let length = parts.iter().map(|part| part.len()).sum();
        let has_room = |block: &Vec<u8>| length <= block.capacity() - block.len();
        let index = match self.shared {
            Some(index) if length < LONG_BYTES && has_room(&self.blocks[index]) => index,
            Some(_) | None => self.add_block(length),
        };
        let block = &mut self.blocks[index];
        let span =
            Span { block: narrow(index), start: narrow(block.len()), length: narrow(length) };
        parts.iter().for_each(|part| block.extend_from_slice(part));
        span
    }

    /// Adds a block with room for a string of this length, and returns its index.
    fn add_block(&mut self, length: usize) -> usize {
        let index = self.blocks.len();
        let mut capacity = length;
        if length < LONG_BYTES {
            let last = self.shared.replace(index).map_or(0, |last| self.blocks[last].capacity());
            capacity = (2 * last).clamp(BLOCK_BYTES.0, BLOCK_BYTES.1).max(length);
        }
        self.blocks.push(Vec::with_capacity(capacity));
        index
    }

    /// Returns a string.
    #[inline]
    #[must_use]
    pub fn get(&self, span: Span) -> &[u8] {
        &self.blocks[span.block as usize][span.start as usize..][..span.length as usize]
    }

    /// Frees a string if it is long. Its span must not be used again.
    #[inline]
    pub fn release(&mut self, span: Span) {
        if LONG_BYTES <= span.length as usize {
            self.blocks[span.block as usize] = Vec::new();
        }
    }

    /// Stores a string in place of another, whose span must not be used again.
    pub fn replace(&mut self, span: Span, string: &[u8]) -> Span {
        if string.len() != span.length as usize {
            self.release(span);
            return self.add(&[string]);
        }
        let block = &mut self.blocks[span.block as usize];
        block[span.start as usize..][..string.len()].copy_from_slice(string);
        span
    }
}

impl ByteStrings {
    /// Returns the number of strings.
    #[must_use]
    pub fn len(&self) -> usize {
        self.spans.len()
    }

    /// Returns true if there are no strings.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// Returns the string with an index.
    #[inline]
    #[must_use]
    pub fn at(&self, index: usize) -> &[u8] {
        self.arena.get(self.spans[index])
    }

    /// Returns the strings in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = &[u8]> + Clone {
        self.spans.iter().map(|span| self.arena.get(*span))
    }

    /// Appends a string.
    pub fn push(&mut self, string: &[u8]) {
        self.push_joined(&[string]);
    }

    /// Appends the concatenation of `parts`.
    #[inline]
    pub fn push_joined(&mut self, parts: &[&[u8]]) {
        self.spans.push(self.arena.add(parts));
    }

    /// Appends the strings of another list without copying them.
    pub fn append(&mut self, other: ByteStrings) {
        let first = narrow(self.arena.blocks.len());
        self.arena.blocks.extend(other.arena.blocks);
        self.spans.extend(other.spans.iter().map(|it| Span { block: first + it.block, ..*it }));
    }
}

impl Entries {
    /// Returns the number of entries.
    #[must_use]
    pub fn len(&self) -> usize {
        self.0.len() / 2
    }

    /// Returns true if there are no entries.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the key and the value with an index.
    #[inline]
    #[must_use]
    pub fn at(&self, index: usize) -> (&[u8], &[u8]) {
        (self.0.at(2 * index), self.0.at(2 * index + 1))
    }

    /// Returns the entries in order.
    pub fn iter(&self) -> impl ExactSizeIterator<Item = (&[u8], &[u8])> + Clone {
        (0..self.len()).map(|index| self.at(index))
    }

    /// Appends an entry.
    pub fn push(&mut self, key: &[u8], value: &[u8]) {
        self.push_joined(&[key], &[value]);
    }

    /// Appends an entry whose key and value are the concatenations of some parts.
    #[inline]
    pub fn push_joined(&mut self, key: &[&[u8]], value: &[&[u8]]) {
        self.0.push_joined(key);
        self.0.push_joined(value);
    }

    /// Appends the entries of another list without copying them.
    pub fn append(&mut self, other: Entries) {
        self.0.append(other.0);
    }
}

impl<S: AsRef<[u8]>> Extend<S> for ByteStrings {
    fn extend<I: IntoIterator<Item = S>>(&mut self, strings: I) {
        strings.into_iter().for_each(|string| self.push(string.as_ref()));
    }
}

impl<S: AsRef<[u8]>> FromIterator<S> for ByteStrings {
    fn from_iter<I: IntoIterator<Item = S>>(strings: I) -> ByteStrings {
        let mut list = ByteStrings::default();
        list.extend(strings);
        list
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> Extend<(K, V)> for Entries {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        entries.into_iter().for_each(|(key, value)| self.push(key.as_ref(), value.as_ref()));
    }
}

impl<K: AsRef<[u8]>, V: AsRef<[u8]>> FromIterator<(K, V)> for Entries {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Entries {
        let mut list = Entries::default();
        list.extend(entries);
        list
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(seed: usize) -> Vec<Vec<u8>> {
        let lengths =
            [0, 1, 127, 128, 129, LONG_BYTES - 1, LONG_BYTES, 100_000].into_iter().cycle();
        (seed..).zip(lengths).take(1_000).map(|(byte, length)| vec![byte as u8; length]).collect()
    }

    #[test]
    fn strings_of_any_length_outlast_an_append_and_later_pushes() {
        let mut list = ByteStrings::from_iter(strings(0));
        list.append(ByteStrings::from_iter(strings(1)));
        list.extend(strings(2));
        assert!(list.iter().eq([0, 1, 2].map(strings).concat().iter().map(Vec::as_slice)));
    }

    #[test]
    fn replacing_a_long_string_frees_it_and_leaves_the_others() {
        let mut arena = Arena::default();
        let short = arena.add(&[b"a", b"b"]);
        let mut long = arena.add(&[&[0; LONG_BYTES]]);
        for length in LONG_BYTES..2 * LONG_BYTES {
            long = arena.replace(long, &vec![7; length]);
        }
        assert!(arena.blocks.iter().map(Vec::capacity).sum::<usize>() < 3 * LONG_BYTES);
        assert_eq!(arena.get(long), [7; 2 * LONG_BYTES - 1]);
        assert_eq!(arena.get(short), b"ab");
    }
}

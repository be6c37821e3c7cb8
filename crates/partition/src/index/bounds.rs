use std::cmp::Ordering;

/// Behind what all bounds have in common, so many times eight bytes nearly always tell them apart.
const WORDS: usize = 4;

/// Where the blocks of an index begin, apart from the first one: no key of a block lies below its bound, and none of the block
/// before at or above it. What is deleted moves no bound.
#[derive(Debug, Default)]
pub(super) struct Bounds {
    bounds: Vec<Box<[u8]>>,
    /// All bounds begin with this.
    prefix: Box<[u8]>,
    /// Of each bound the bytes behind that, in place, so that a search follows the pointer to a bound only at its end. Whose
    /// numbers are lower lies below; of equal ones only the bounds tell.
    heads: Vec<[u64; WORDS]>,
}

impl Bounds {
    /// Bounds in ascending order.
    pub(super) fn new(bounds: Vec<Box<[u8]>>) -> Bounds {
        let ends = bounds.first().into_iter().flatten().zip(bounds.last().into_iter().flatten());
        let prefix: Box<[u8]> = ends.map_while(|(first, last)| (first == last).then_some(*first)).collect();
        let heads = bounds.iter().map(|bound| head(&bound[prefix.len()..])).collect();
        Bounds { bounds, prefix, heads }
    }

    /// The block that holds `key`, or would.
    pub(super) fn block_of(&self, key: &[u8]) -> usize {
        let Some(rest) = key.strip_prefix(&*self.prefix) else {
            return if *key < *self.prefix { 0 } else { self.bounds.len() };
        };
        let wanted = head(rest);
        let (mut low, mut high) = (0, self.bounds.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.heads[middle].cmp(&wanted).then_with(|| (*self.bounds[middle]).cmp(key)) {
                Ordering::Less | Ordering::Equal => low = middle + 1,
                Ordering::Greater => high = middle,
            }
        }
        low
    }

    /// A block was put behind the one at this place: keys from `bound` on are there.
    pub(super) fn split(&mut self, at: usize, bound: Box<[u8]>) {
        let head = bound.strip_prefix(&*self.prefix).filter(|_| !self.bounds.is_empty()).map(head);
        self.bounds.insert(at, bound);
        match head {
            Some(head) => self.heads.insert(at, head),
            None => *self = Bounds::new(std::mem::take(&mut self.bounds)),
        }
    }

    /// The block at this place, which is not the first one, was put into the one before it.
    pub(super) fn joined(&mut self, at: usize) {
        self.bounds.remove(at - 1);
        self.heads.remove(at - 1);
    }
}

/// The first bytes of `rest`, with zeros behind its end, as numbers that are ordered as they are.
fn head(mut rest: &[u8]) -> [u64; WORDS] {
    std::array::from_fn(|_| match rest.split_first_chunk() {
        Some((bytes, behind)) => {
            rest = behind;
            u64::from_be_bytes(*bytes)
        }
        None => {
            let mut bytes = [0; 8];
            bytes.iter_mut().zip(rest).for_each(|(to, from)| *to = *from);
            rest = &[];
            u64::from_be_bytes(bytes)
        }
    })
}

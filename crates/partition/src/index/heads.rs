use std::cmp::Ordering;

/// Keys in ascending order.
pub(super) trait Sorted {
    fn len(&self) -> usize;

    /// The key at this place, which is below the length.
    fn key(&self, at: usize) -> &[u8];
}

/// The beginnings of sorted keys in place, so that a search follows the pointer to a key only at its end.
///
/// Neighbouring keys begin alike. Behind what all of them have in common, `WORDS` times eight bytes nearly always tell them
/// apart.
#[derive(Debug, Default)]
pub(super) struct Heads<const WORDS: usize> {
    /// All keys begin with this.
    prefix: Box<[u8]>,
    /// Of each key, in order, the bytes behind it as numbers, zeros behind its end. Whose numbers are lower lies below; of
    /// equal ones only the keys tell.
    heads: Vec<[u64; WORDS]>,
}

impl<const WORDS: usize> Heads<WORDS> {
    /// Makes them anew for these keys.
    pub(super) fn remake(&mut self, keys: &impl Sorted) {
        self.prefix = shared_by(keys);
        self.heads = (0..keys.len()).map(|at| head(keys.key(at), self.prefix.len())).collect();
    }

    /// A key was inserted at this place.
    pub(super) fn inserted(&mut self, at: usize, keys: &impl Sorted) {
        if keys.len() == 1 || !keys.key(at).starts_with(&self.prefix) {
            self.remake(keys);
        } else {
            self.heads.insert(at, head(keys.key(at), self.prefix.len()));
        }
    }

    /// The key at this place was removed. What the others share may be more from now on, which would only help.
    pub(super) fn removed(&mut self, at: usize) {
        self.heads.remove(at);
    }

    /// Where `key` is among the keys, or would be.
    pub(super) fn find(&self, key: &[u8], keys: &impl Sorted) -> Result<usize, usize> {
        let (begin, _) = key.split_at(self.prefix.len().min(key.len()));
        match begin.cmp(&self.prefix) {
            Ordering::Less => return Err(0),
            Ordering::Greater => return Err(keys.len()),
            Ordering::Equal => {}
        }
        let wanted = head(key, self.prefix.len());
        let (mut low, mut high) = (0, self.heads.len());
        while low < high {
            let middle = low.midpoint(high);
            match self.heads.get(middle).cmp(&Some(&wanted)).then_with(|| keys.key(middle).cmp(key)) {
                Ordering::Less => low = middle + 1,
                Ordering::Greater => high = middle,
                Ordering::Equal => return Ok(middle),
            }
        }
        Err(low)
    }
}

/// What all keys begin with.
fn shared_by(keys: &impl Sorted) -> Box<[u8]> {
    let Some(last) = keys.len().checked_sub(1) else { return Box::default() };
    let pairs = keys.key(0).iter().zip(keys.key(last));
    pairs.map_while(|(first, last)| (first == last).then_some(*first)).collect()
}

/// The bytes of `key` behind the first `shared` ones, as numbers that are ordered as they are.
fn head<const WORDS: usize>(key: &[u8], shared: usize) -> [u64; WORDS] {
    let mut rest = key.get(shared..).unwrap_or_default();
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

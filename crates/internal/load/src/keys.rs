use std::{collections::BTreeSet, fmt, str::FromStr};

use serde::Serialize;

use crate::{UnknownName, mix::named, random::Random, zipf::Zipf};

/// The probability distribution from which operations choose their keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    /// All keys are equally likely.
    Uniform,
    /// A few of the initial keys are hot, as in YCSB: a Zipfian distribution with θ = 0.99 over ten
    /// billion ranks, which are hashed to keys. The hottest key gets 3.8% of the operations.
    Zipfian,
    /// Recently inserted keys are hot: a Zipfian distribution over the keys, newest first.
    Latest,
}

const NAMES: [(&str, Distribution); 3] = [
    ("uniform", Distribution::Uniform),
    ("zipfian", Distribution::Zipfian),
    ("latest", Distribution::Latest),
];

impl FromStr for Distribution {
    type Err = UnknownName;

    fn from_str(name: &str) -> Result<Self, UnknownName> {
        named(name, &NAMES)
    }
}

impl fmt::Display for Distribution {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = NAMES.iter().find(|(_, known)| known == self).map_or("", |(name, _)| name);
        f.write_str(name)
    }
}

/// Chooses existing keys, by number, and the keys to insert.
#[derive(Clone, Debug)]
pub(crate) struct KeyChooser {
    distribution: Distribution,
    zipf: Zipf,
    /// The number of keys at the beginning.
    initial: u64,
    /// All keys below this number exist, or their insert has failed.
    present: u64,
    /// The number of the next key to be inserted.
    next: u64,
    /// Inserts that finished ahead of an earlier insert that is still running.
    ended_early: BTreeSet<u64>,
}

impl KeyChooser {
    pub(crate) fn new(distribution: Distribution, keys: u64) -> Self {
        let zipf = match distribution {
            Distribution::Zipfian => Zipf::new(YCSB_RANKS),
            Distribution::Uniform | Distribution::Latest => Zipf::new(keys),
        };
        let ended_early = BTreeSet::new();
        Self { distribution, zipf, initial: keys, present: keys, next: keys, ended_early }
    }

    /// Chooses an existing key.
    pub(crate) fn draw(&self, random: &mut Random) -> u64 {
        match self.distribution {
            Distribution::Uniform => random.below(self.present),
            Distribution::Zipfian => scrambled(self.zipf.draw(random)) % self.initial,
            Distribution::Latest => self.present - 1 - self.zipf.draw(random),
        }
    }

    /// The next key to insert.
    pub(crate) fn insert(&mut self) -> u64 {
        self.next += 1;
        self.next - 1
    }

    /// Reports the end of an insert, successful or not. A key can be chosen once all earlier inserts have ended.
    pub(crate) fn inserted(&mut self, key: u64) {
        self.ended_early.insert(key);
        while self.ended_early.remove(&self.present) {
            self.present += 1;
            if self.distribution == Distribution::Latest {
                self.zipf.grow();
            }
        }
    }
}

/// The number of ranks that YCSB draws from before it scrambles them. It does not depend on the number of keys.
const YCSB_RANKS: u64 = 10_000_000_000;

/// YCSB's scrambling: 64-bit FNV-1a of the eight bytes of a rank.
fn scrambled(rank: u64) -> u64 {
    rank.to_le_bytes().into_iter().fold(0xcbf2_9ce4_8422_2325, |hash, byte| {
        (hash ^ u64::from(byte)).wrapping_mul(0x0100_0000_01b3)
    })
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn counts(distribution: Distribution) -> Vec<usize> {
        let keys = KeyChooser::new(distribution, 100);
        let mut random = Random::new(11);
        let mut counts = vec![0; 100];
        for _ in 0..100_000 {
            counts[usize::try_from(keys.draw(&mut random)).unwrap()] += 1;
        }
        counts
    }

    #[test]
    fn uniform_chooses_all_keys_equally_often() {
        assert!(counts(Distribution::Uniform).iter().all(|count| (800..1_200).contains(count)));
    }

    #[test]
    fn latest_prefers_the_last_key() {
        let counts = counts(Distribution::Latest);
        assert_eq!(counts.iter().max(), counts.last());
        assert!(counts[99] > 15_000 && counts[98] > 7_000 && counts[0] < 500, "{counts:?}");
    }

    #[test]
    fn zipfian_prefers_a_scattered_key() {
        let counts = counts(Distribution::Zipfian);
        let most_popular = usize::try_from(scrambled(0) % 100).unwrap();
        assert_eq!(counts.iter().max(), Some(&counts[most_popular]));
        assert_ne!(most_popular, 0);
    }

    #[test]
    fn the_most_popular_key_of_zipfian_stays_the_same_during_inserts() {
        let mut keys = KeyChooser::new(Distribution::Zipfian, 1_000_000);
        let mut random = Random::new(5);
        let most_popular = scrambled(0) % 1_000_000;
        let mut hits = 0;
        for _ in 0..10_000 {
            let inserted = keys.insert();
            keys.inserted(inserted);
            hits += u32::from(keys.draw(&mut random) == most_popular);
        }
        assert!((300..460).contains(&hits), "expected 3.8 % of 10,000, got {hits}");
    }

    #[test]
    fn a_new_key_is_chosen_after_all_earlier_inserts() {
        let mut keys = KeyChooser::new(Distribution::Latest, 10);
        let mut random = Random::new(1);
        let mut newest = |keys: &KeyChooser| (0..1_000).map(|_| keys.draw(&mut random)).max();
        assert_eq!([keys.insert(), keys.insert(), keys.insert()], [10, 11, 12]);
        keys.inserted(12);
        keys.inserted(11);
        assert_eq!(newest(&keys), Some(9));
        keys.inserted(10);
        assert_eq!(newest(&keys), Some(12));
    }

    proptest! {
        #[test]
        fn only_existing_keys_are_chosen(
            distribution in prop::sample::select(vec![
                Distribution::Uniform, Distribution::Zipfian, Distribution::Latest,
            ]),
            keys in 1..100_000u64,
            inserts in 0..20u64,
            seed: u64,
        ) {
            let mut chooser = KeyChooser::new(distribution, keys);
            let mut random = Random::new(seed);
            for _ in 0..inserts {
                let inserted = chooser.insert();
                chooser.inserted(inserted);
            }
            for _ in 0..50 {
                prop_assert!(chooser.draw(&mut random) < keys + inserts);
            }
        }
    }
}

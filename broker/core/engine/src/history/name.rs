//! Names the objects of one shard.

use std::fmt;

use felix_model::Generation;

/// Identifies a round of uploads. Each committed round is greater than the one before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Round {
    /// The generation of the leader that ran the round.
    pub generation: Generation,
    /// Counts that leader's committed rounds, from 1.
    pub number: u64,
}

/// The type of an object's content.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum ObjectKind {
    /// Batches of records.
    Piece,
    /// A list of old pieces.
    Section,
    /// A list of sections and recent pieces.
    Manifest,
}

impl ObjectKind {
    fn extension(self) -> &'static str {
        match self {
            Self::Piece => "piece",
            Self::Section => "section",
            Self::Manifest => "manifest",
        }
    }
}

/// An object's name below its shard's prefix: `<generation>-<round>-<random>.<kind>`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ObjectName {
    /// The round that wrote the object.
    pub round: Round,
    /// Makes the name unique, so that a delayed PUT or DELETE from before a restart cannot affect a newer object.
    pub random: [u8; 16],
    /// The type of the content.
    pub kind: ObjectKind,
}

impl ObjectName {
    /// Parses a name. Returns `None` for any text that [`fmt::Display`] would not write, so that foreign objects are
    /// never deleted.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let (stem, extension) = text.split_once('.')?;
        let (generation, rest) = stem.split_once('-')?;
        let (number, random) = rest.split_once('-')?;
        let kinds = [ObjectKind::Piece, ObjectKind::Section, ObjectKind::Manifest];
        let name = Self {
            round: Round {
                generation: Generation(generation.parse().ok()?),
                number: number.parse().ok()?,
            },
            random: u128::from_str_radix(random, 16).ok()?.to_be_bytes(),
            kind: kinds.into_iter().find(|it| it.extension() == extension)?,
        };
        (name.to_string() == text).then_some(name)
    }
}

impl fmt::Display for ObjectName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Round { generation, number } = self.round;
        let random = u128::from_be_bytes(self.random);
        let kind = self.kind.extension();
        write!(f, "{generation}-{number}-{random:032x}.{kind}")
    }
}

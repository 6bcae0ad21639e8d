//! Defines validated names. A name is checked when it is created, and all other code relies on that,
//! including the code that names directories on disk.
//!
//! Names of tenants, namespaces, streams and caches are 1 to 128 ASCII letters, digits, `-`, `_` and `.`, and begin
//! with a letter or digit. So `.` and `..` are invalid, no name contains a path separator or a look-alike character,
//! and names that begin with `_` are free for internal use. Stream names are an exception: because streams are also
//! Kafka topics, their names may begin with `_` and be up to 249 bytes long.

use std::borrow::{Borrow, Cow};
use std::fmt;
use std::str::FromStr;
use std::sync::Arc;

use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::limits::{NAME_BYTES_MAX, NODE_ID_BYTES_MAX, STREAM_NAME_BYTES_MAX};

/// Why a string is not a name.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadName {
    /// The string is empty.
    #[error("a name must not be empty")]
    Empty,
    /// The string is too long for this kind of name.
    #[error("a name of {bytes} bytes is over the limit of {limit}")]
    TooLong {
        /// The string's length.
        bytes: usize,
        /// The longest allowed length.
        limit: usize,
    },
    /// The first character is not allowed at the start of a name.
    #[error("a name must begin with a letter or digit, not with byte 0x{byte:02x}")]
    Start {
        /// The first byte.
        byte: u8,
    },
    /// The string contains a byte that is not allowed in this kind of name.
    #[error("byte 0x{byte:02x} at position {at} is not allowed in a name")]
    Byte {
        /// The offending byte.
        byte: u8,
        /// Its position, from 0.
        at: usize,
    },
}

/// Which characters a kind of name is made of.
#[derive(Clone, Copy)]
enum Alphabet {
    /// Letters of both cases.
    Name,
    /// Like `Name`, but `_` may come first.
    Stream,
    /// Lower-case letters only, so that two ids cannot name the same host in different case.
    Host,
}

impl Alphabet {
    fn is_letter_or_digit(self, byte: u8) -> bool {
        match self {
            Self::Name | Self::Stream => byte.is_ascii_alphanumeric(),
            Self::Host => byte.is_ascii_lowercase() || byte.is_ascii_digit(),
        }
    }

    fn check(self, text: &str, limit: usize) -> Result<(), BadName> {
        let first = *text.as_bytes().first().ok_or(BadName::Empty)?;
        if text.len() > limit {
            return Err(BadName::TooLong {
                bytes: text.len(),
                limit,
            });
        }
        if let Some((at, byte)) = text.bytes().enumerate().find(|(_, byte)| {
            !self.is_letter_or_digit(*byte) && !matches!(*byte, b'-' | b'_' | b'.')
        }) {
            return Err(BadName::Byte { byte, at });
        }
        if !self.is_letter_or_digit(first) && !matches!((self, first), (Self::Stream, b'_')) {
            return Err(BadName::Start { byte: first });
        }
        Ok(())
    }
}

/// Declares a name type: a reference-counted string that is validated when it is created.
macro_rules! name {
    ($(#[$doc:meta])* $name:ident, $alphabet:expr, $limit:expr) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Arc<str>);

        impl $name {
            /// Checks a string and makes it a name.
            ///
            /// # Errors
            /// Says which rule the string breaks, and where.
            pub fn new(text: &str) -> Result<Self, BadName> {
                Self::check(text)?;
                Ok(Self(Arc::from(text)))
            }

            /// Validates a string without allocating a name. This suits a lookup that may find nothing.
            pub fn check(text: &str) -> Result<(), BadName> {
                $alphabet.check(text, $limit)
            }

            /// The name as it is written.
            #[must_use]
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl FromStr for $name {
            type Err = BadName;

            fn from_str(text: &str) -> Result<Self, BadName> {
                Self::new(text)
            }
        }

        impl TryFrom<&str> for $name {
            type Error = BadName;

            fn try_from(text: &str) -> Result<Self, BadName> {
                Self::new(text)
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.pad(&self.0)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Debug::fmt(&*self.0, f)
            }
        }

        impl AsRef<str> for $name {
            fn as_ref(&self) -> &str {
                &self.0
            }
        }

        // Lets a map keyed by names be queried with text borrowed from a frame.
        impl Borrow<str> for $name {
            fn borrow(&self) -> &str {
                &self.0
            }
        }

        impl PartialEq<str> for $name {
            fn eq(&self, other: &str) -> bool {
                &*self.0 == other
            }
        }

        impl PartialEq<&str> for $name {
            fn eq(&self, other: &&str) -> bool {
                &*self.0 == *other
            }
        }

        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
                serializer.serialize_str(&self.0)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
                let text = Cow::<'de, str>::deserialize(deserializer)?;
                Self::new(&text).map_err(de::Error::custom)
            }
        }
    };
}

name! {
    /// A tenant, which owns a set of namespaces. Nothing is shared between tenants.
    TenantId, Alphabet::Name, NAME_BYTES_MAX
}

name! {
    /// A group of streams and caches within a tenant.
    Namespace, Alphabet::Name, NAME_BYTES_MAX
}

name! {
    /// A stream within its namespace.
    StreamName, Alphabet::Stream, STREAM_NAME_BYTES_MAX
}

name! {
    /// A cache within its namespace.
    CacheName, Alphabet::Name, NAME_BYTES_MAX
}

name! {
    /// A cluster's id. Brokers use it to refuse data directories and peers that belong to another cluster.
    ClusterId, Alphabet::Name, NAME_BYTES_MAX
}

name! {
    /// A broker's id within its cluster. The rules follow those of host names, so that a host name in lower case is a
    /// valid id.
    NodeId, Alphabet::Host, NODE_ID_BYTES_MAX
}

/// The full name of a stream; written `tenant/namespace/stream`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct StreamId {
    /// The tenant that owns the stream.
    pub tenant: TenantId,
    /// The stream's namespace.
    pub namespace: Namespace,
    /// The stream's name within the namespace.
    pub stream: StreamName,
}

impl StreamId {
    /// Checks the three parts of a full name.
    ///
    /// # Errors
    /// If any part is not a valid name. The error describes the first such part.
    pub fn new(tenant: &str, namespace: &str, stream: &str) -> Result<Self, BadName> {
        Ok(Self {
            tenant: TenantId::new(tenant)?,
            namespace: Namespace::new(namespace)?,
            stream: StreamName::new(stream)?,
        })
    }

    /// The internal stream that stores the committed offsets of Kafka groups. Its tenant is not a valid name, so no
    /// user can create it, request it or get a permission for it.
    #[must_use]
    pub fn kafka_groups() -> Self {
        Self {
            tenant: TenantId(Arc::from("_felix")),
            namespace: Namespace(Arc::from("_system")),
            stream: StreamName(Arc::from("_groups")),
        }
    }

    /// The internal stream that stores the state of transactions. As with [`Self::kafka_groups`], no user can access
    /// it.
    #[must_use]
    pub fn transactions() -> Self {
        Self {
            stream: StreamName(Arc::from("_transactions")),
            ..Self::kafka_groups()
        }
    }

    /// Whether this is `_groups` or `_transactions`.
    #[must_use]
    pub fn is_internal(&self) -> bool {
        self.tenant == *"_felix"
    }

    /// Like [`Self::new`], but also accepts the internal streams. Use it for the names of directories on disk.
    ///
    /// # Errors
    /// If any part is not a valid name. The error describes the first such part.
    pub fn on_disk(tenant: &str, namespace: &str, stream: &str) -> Result<Self, BadName> {
        for own in [Self::kafka_groups(), Self::transactions()] {
            if own.tenant == *tenant && own.namespace == *namespace && own.stream == *stream {
                return Ok(own);
            }
        }
        Self::new(tenant, namespace, stream)
    }
}

impl fmt::Display for StreamId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.tenant, self.namespace, self.stream)
    }
}

/// The full name of a cache; written `tenant/namespace/cache`.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CacheId {
    /// The tenant that owns the cache.
    pub tenant: TenantId,
    /// The cache's namespace.
    pub namespace: Namespace,
    /// The cache's name within the namespace.
    pub cache: CacheName,
}

impl CacheId {
    /// Checks the three parts of a full name.
    ///
    /// # Errors
    /// If any part is not a valid name. The error describes the first such part.
    pub fn new(tenant: &str, namespace: &str, cache: &str) -> Result<Self, BadName> {
        Ok(Self {
            tenant: TenantId::new(tenant)?,
            namespace: Namespace::new(namespace)?,
            cache: CacheName::new(cache)?,
        })
    }
}

impl fmt::Display for CacheId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}/{}", self.tenant, self.namespace, self.cache)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn valid_names_are_accepted_and_invalid_ones_refused() {
        let long = "a".repeat(249);
        for good in [
            "a",
            "0",
            "orders",
            "Orders-2.eu_west",
            "a..b",
            "_schemas",
            "a-",
            long.as_str(),
        ] {
            assert_eq!(StreamName::new(good).unwrap().as_str(), good);
        }
        let too_long = "a".repeat(250);
        for (bad, why) in [
            ("", BadName::Empty),
            (".", BadName::Start { byte: b'.' }),
            ("..", BadName::Start { byte: b'.' }),
            ("-rf", BadName::Start { byte: b'-' }),
            ("a/b", BadName::Byte { byte: b'/', at: 1 }),
            ("../etc", BadName::Byte { byte: b'/', at: 2 }),
            ("a\0", BadName::Byte { byte: 0, at: 1 }),
            ("a b", BadName::Byte { byte: b' ', at: 1 }),
            ("a*", BadName::Byte { byte: b'*', at: 1 }),
            ("a:b", BadName::Byte { byte: b':', at: 1 }),
            ("ordérs", BadName::Byte { byte: 0xc3, at: 3 }),
            (
                too_long.as_str(),
                BadName::TooLong {
                    bytes: 250,
                    limit: 249,
                },
            ),
        ] {
            assert_eq!(StreamName::new(bad), Err(why), "{bad:?}");
        }
        assert!(StreamId::new("_felix", "_system", "_groups").is_err());
    }

    #[test]
    fn node_ids_are_spelt_like_host_names() {
        let long = "a".repeat(253);
        for good in [
            "n1",
            "broker-0.felix.svc.cluster.local",
            "a_b",
            long.as_str(),
        ] {
            assert!(NodeId::new(good).is_ok(), "{good}");
        }
        assert_eq!(NodeId::new("N1"), Err(BadName::Byte { byte: b'N', at: 0 }));
        assert_eq!(
            NodeId::new(&"a".repeat(254)),
            Err(BadName::TooLong {
                bytes: 254,
                limit: 253
            })
        );
    }

    #[test]
    fn a_map_keyed_by_names_can_be_queried_with_a_str() {
        let names = BTreeMap::from([(StreamName::new("orders").unwrap(), 7)]);
        assert_eq!(names.get("orders"), Some(&7));
        assert_eq!(names.get("ordrs"), None);
    }

    #[test]
    fn json_holds_plain_strings_and_refuses_bad_ones() {
        let id = StreamId::new("acme", "default", "orders").unwrap();
        assert_eq!(id.to_string(), "acme/default/orders");
        let text = serde_json::to_string(&id).unwrap();
        assert_eq!(
            text,
            r#"{"tenant":"acme","namespace":"default","stream":"orders"}"#
        );
        assert_eq!(serde_json::from_str::<StreamId>(&text).unwrap(), id);
        assert!(serde_json::from_str::<TenantId>(r#""..""#).is_err());
    }
}

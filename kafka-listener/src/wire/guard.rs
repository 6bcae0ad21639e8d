//! Checks a request's counts and lengths before it is decoded.
//!
//! The decoding library allocates as many elements as a request declares. So this module first walks the request's
//! fields and checks every count and length against the remaining bytes. Like Kafka, it ignores trailing bytes, because
//! librdkafka sends three extra bytes in some requests.

use bytes::Bytes;

use super::api::{Api, flexible_request};
use super::read::{Malformed, Reader};
use super::schema;

/// An inclusive range of versions.
#[derive(Clone, Copy, Debug)]
pub(super) struct Versions {
    pub(super) first: i16,
    pub(super) last: i16,
}

/// A field's type, and the inclusive range of versions that have the field.
#[derive(Debug)]
pub(super) struct Field {
    pub(super) versions: Versions,
    pub(super) kind: Kind,
}

/// A field's type, in just enough detail to find its length. Every string, blob and array may be null here; the decoder
/// refuses a null where it is not allowed.
#[derive(Debug)]
pub(super) enum Kind {
    /// A field of this many bytes.
    Fixed(usize),
    Text,
    Blob,
    /// An array of structures.
    List(&'static [Field]),
    /// An array of primitive values.
    Items(&'static Self),
}

pub(super) const fn field(versions: Versions, kind: Kind) -> Field {
    Field { versions, kind }
}

/// Every version.
pub(super) const ALL: Versions = Versions {
    first: 0,
    last: i16::MAX,
};

pub(super) const fn from(version: i16) -> Versions {
    Versions {
        first: version,
        last: i16::MAX,
    }
}

pub(super) const fn to(version: i16) -> Versions {
    Versions {
        first: 0,
        last: version,
    }
}

pub(super) const fn between(first: i16, last: i16) -> Versions {
    Versions { first, last }
}

/// Checks a request body against its schema.
///
/// # Errors
/// [`Malformed`] for the first invalid count or length. The request must not be decoded after that.
pub(crate) fn check(api: Api, version: i16, body: &Bytes) -> Result<(), Malformed> {
    let mut walk = Walk {
        reader: Reader::new(body.clone()),
        version,
        flexible: flexible_request(api, version),
    };
    walk.fields(schema::of(api))
}

struct Walk {
    reader: Reader,
    version: i16,
    flexible: bool,
}

impl Walk {
    fn fields(&mut self, fields: &[Field]) -> Result<(), Malformed> {
        for field in fields {
            let Versions { first, last } = field.versions;
            if (first..=last).contains(&self.version) {
                self.kind(&field.kind)?;
            }
        }
        self.reader.skip_tags(self.flexible)
    }

    fn kind(&mut self, kind: &Kind) -> Result<(), Malformed> {
        match kind {
            Kind::Fixed(size) => self.reader.take(*size).map(drop),
            Kind::Text => self.reader.nullable_text(self.flexible).map(drop),
            Kind::Blob => self.reader.nullable_blob(self.flexible).map(drop),
            Kind::List(fields) => (0..self.count()?).try_for_each(|_| self.fields(fields)),
            Kind::Items(kind) => (0..self.count()?).try_for_each(|_| self.kind(kind)),
        }
    }

    /// Reads an array's declared length. A null array has length 0.
    fn count(&mut self) -> Result<usize, Malformed> {
        Ok(self.reader.nullable_count(self.flexible, 1)?.unwrap_or(0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::ELEMENTS_PER_REQUEST_MAX;

    fn check(api: Api, version: i16, body: &[u8]) -> Result<(), Malformed> {
        super::check(api, version, &Bytes::copy_from_slice(body))
    }

    #[test]
    fn a_request_that_announces_two_billion_elements_is_refused() {
        for api in Api::ALL {
            let (min, max) = api.versions();
            for version in min..=max {
                let body: &[u8] = if flexible_request(*api, version) {
                    &[0xff, 0xff, 0xff, 0xff, 0x07]
                } else {
                    &[0x7f, 0xff, 0xff, 0xff]
                };
                // Produce and Fetch are decoded by hand, so `check` accepts any bytes for them. ApiVersions and
                // ListGroups have versions without a body, which ignore these bytes.
                let no_body = matches!(
                    api,
                    Api::Produce | Api::Fetch | Api::ApiVersions | Api::ListGroups
                );
                // Whichever field reads these bytes, the request is truncated.
                assert!(
                    check(*api, version, body).is_err() || no_body,
                    "{api:?} {version}"
                );
            }
        }
        let metadata = check(Api::Metadata, 1, &[0x7f, 0xff, 0xff, 0xff]);
        assert_eq!(
            metadata,
            Err(Malformed::Count {
                count: 0x7fff_ffff,
                most: 0
            })
        );
    }

    #[test]
    fn trailing_bytes_are_ignored() {
        assert_eq!(check(Api::Metadata, 0, &[0, 0, 0, 0, 9]), Ok(()));
        assert!(check(Api::Metadata, 0, &[0, 0, 0]).is_err());
    }

    #[test]
    fn a_request_with_too_many_elements_is_refused() {
        let count = ELEMENTS_PER_REQUEST_MAX + 1;
        let mut body = u32::try_from(count).unwrap().to_be_bytes().to_vec();
        body.resize(4 + 2 * count, 0);
        assert!(matches!(
            check(Api::Metadata, 0, &body),
            Err(Malformed::Count { .. })
        ));
    }
}

//! Parses the place of a history store or a backup.

use std::path::Path;

/// The cloud service that a URL's scheme names.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Provider {
    /// `s3://`: Amazon S3, or a compatible store.
    S3,
    /// `gs://`: Google Cloud Storage.
    Google,
    /// `az://`: Azure Blob Storage.
    Azure,
}

/// A directory, or a prefix in a bucket.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Location<'a> {
    /// A path, which may be relative.
    Directory(&'a Path),
    /// A URL such as `s3://BUCKET/PREFIX`.
    Bucket {
        /// The service that holds the bucket.
        provider: Provider,
        /// The bucket, which Azure calls a container.
        name: &'a str,
        /// The rest of the URL. It may be empty.
        prefix: &'a str,
    },
}

/// Why a text is not a [`Location`]. No message repeats a URL, because it may hold a secret.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BadLocation {
    /// The text is empty.
    #[error("the location is empty; name a directory, or a URL such as s3://BUCKET/PREFIX")]
    Empty,
    /// A relative path begins like a URL.
    #[error(
        "the location is not a URL such as s3://BUCKET/PREFIX; for a directory of that name, put ./ before it"
    )]
    MistypedUrl,
    /// A relative path begins with `~`, or the text has a control character.
    #[error(
        "the location has a control character, or a ~ that no shell expanded; give the full path"
    )]
    Unexpanded,
    /// The scheme is `file`.
    #[error("name a directory by its path, without file://")]
    FileUrl,
    /// The scheme is `http` or `https`.
    #[error("give the location as s3://BUCKET/PREFIX, and put the store's address in AWS_ENDPOINT")]
    Endpoint,
    /// The scheme is unknown.
    #[error(
        "that is not a kind of store; give a directory or s3://BUCKET/PREFIX, or use gs:// or az://"
    )]
    Scheme,
    /// The bucket's name is missing or invalid.
    #[error("the location needs a bucket's name, as in s3://BUCKET/PREFIX")]
    Bucket,
}

impl<'a> Location<'a> {
    /// Parses a path or a URL.
    ///
    /// # Errors
    /// [`BadLocation`], also for a path that is most likely a mistyped URL.
    pub fn parse(text: &'a str) -> Result<Self, BadLocation> {
        if text.is_empty() {
            return Err(BadLocation::Empty);
        }
        if text.starts_with("~/") || text.contains(char::is_control) {
            return Err(BadLocation::Unexpanded);
        }
        let Some((scheme, rest)) = text.split_once("://") else {
            return match begins_like_url(text) {
                true => Err(BadLocation::MistypedUrl),
                false => Ok(Self::Directory(Path::new(text))),
            };
        };
        let provider = match scheme {
            "s3" => Provider::S3,
            "gs" => Provider::Google,
            "az" => Provider::Azure,
            "file" => return Err(BadLocation::FileUrl),
            "http" | "https" => return Err(BadLocation::Endpoint),
            _ => return Err(BadLocation::Scheme),
        };
        let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_plain = |letter: char| letter.is_ascii_alphanumeric() || "-._".contains(letter);
        if name.is_empty() || !name.chars().all(is_plain) {
            return Err(BadLocation::Bucket);
        }
        Ok(Self::Bucket {
            provider,
            name,
            prefix,
        })
    }

    /// The path, if this is a directory.
    #[must_use]
    pub const fn directory(self) -> Option<&'a Path> {
        match self {
            Self::Directory(path) => Some(path),
            Self::Bucket { .. } => None,
        }
    }
}

fn begins_like_url(path: &str) -> bool {
    let path = path.trim_start().to_ascii_lowercase();
    let schemes = ["s3", "s3a", "gs", "gcs", "az", "file", "http", "https"];
    let mut rests = schemes.iter().filter_map(|it| path.strip_prefix(it));
    rests.any(|rest| rest.starts_with([':', ';']) || rest.starts_with("//"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_mistyped_url_is_never_taken_for_a_directory() {
        for (text, why) in [
            ("s3//bucket/x", BadLocation::MistypedUrl),
            ("s3:/bucket/x", BadLocation::MistypedUrl),
            ("S3:bucket", BadLocation::MistypedUrl),
            ("gs;//bucket", BadLocation::MistypedUrl),
            ("file:/x", BadLocation::MistypedUrl),
            ("file:///x", BadLocation::FileUrl),
            ("http://127.0.0.1:8333/x", BadLocation::Endpoint),
            ("ftp://x", BadLocation::Scheme),
            ("s3:///x", BadLocation::Bucket),
            ("s3://key:secret@bucket", BadLocation::Bucket),
            ("~/backup", BadLocation::Unexpanded),
            ("/backup\r", BadLocation::Unexpanded),
            ("", BadLocation::Empty),
        ] {
            assert_eq!(Location::parse(text), Err(why), "{text}");
        }
    }

    #[test]
    fn a_path_may_resemble_a_scheme() {
        for text in ["s3", "s3/x", "./s3:x", "/s3//x", "files:old", "03:00"] {
            let directory = Location::Directory(Path::new(text));
            assert_eq!(Location::parse(text), Ok(directory));
        }
    }
}
